"""Rota as a broker for Celery."""
