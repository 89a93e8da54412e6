"""A parent for the last release and this one. As a script, it drains the queues that it is given."""

import sys

import rota

app = rota.App()


@app.task(queue="children", name="double")
def double(number: int) -> int:
    return 2 * number


@app.task(queue="parents", name="total")
def total() -> int:
    return sum(rota.current_job().gather("all", [double.item(number) for number in (1, 2)]))


if __name__ == "__main__":
    if sys.argv[1] == "start":
        total.enqueue()
    app.run(queues=sys.argv[-1:], burst=True)
