"""`python -m rota`."""

import sys

from rota.utils.shadowing import note_hidden_library

try:
    from rota.cli import main
except Exception as error:
    note_hidden_library(error)  # `python -m` searches the working directory even for the CLI's own imports.
    raise

if __name__ == "__main__":
    sys.exit(main())
