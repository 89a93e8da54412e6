"""The queueing rules that all engines share, as pure functions. Times are microseconds.

Some rules are repeated in SQL and Lua. The conformance suite keeps the copies in agreement.
"""

# ruff: noqa: F403

from rota.core.rules.constants import *
from rota.core.rules.lifecycle import *
from rota.core.rules.limits import *
from rota.core.rules.options import *
from rota.core.rules.statistics import *
