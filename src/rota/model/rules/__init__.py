"""The queueing rules that all engines share, as pure functions. Times are microseconds.

Some rules are repeated in SQL and Lua. The conformance suite keeps the copies in agreement.
"""

# ruff: noqa: F403

from rota.model.rules.constants import *
from rota.model.rules.lifecycle import *
from rota.model.rules.limits import *
from rota.model.rules.options import *
from rota.model.rules.pages import *
from rota.model.rules.statistics import *
from rota.model.rules.unique_keys import *
from rota.model.rules.updates import *
