"""Infrastructure shared by the engines."""
