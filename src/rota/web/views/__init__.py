"""The dashboard's views.

A view is an async function that takes a `Context` and returns a `Page`. Register it in `rota.web.routes`. Its template
extends `layout` and fills the `main` block, using the helpers from `rota.web.render` and `templates/macros.html`.
"""
