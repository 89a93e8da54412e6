"""The demos. `crash` runs the app in `crash_app`, and `dashboard` runs the one in `shop`."""
