"""How payloads, arguments and results become stored text, and back."""
