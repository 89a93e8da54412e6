"""Rota's own random generator. Drawing from the global one would change the numbers of a task that has seeded it."""

from random import Random

from rota.utils import forks

random = Random()
forks.in_child(random.seed)
