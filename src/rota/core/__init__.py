"""The data model and the rules shared by every layer. Nothing here talks to a database."""
