"""The modules of `runner.py`. They do not import `typing`, which would slow down the start of each task."""
