"""The guides' recipes, as printed, under redirects, outages, crashes and backlogs. Each module covers one guide."""
