"""Task definitions, their registry, and everything else behind `rota.App` except the worker."""
