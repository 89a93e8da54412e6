"""The tasks of `support.studio`, in child processes."""

import rota
from support.studio import Studio

app = rota.App()
studio = Studio(app, lambda: app.run(burst=True, concurrency=1), processes=True)

if __name__ == "__main__":
    studio.start()
    studio.finish()
