"""Benchmarks of Rota against other task queues. See README.md in this directory."""
