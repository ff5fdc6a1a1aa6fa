# Decision records explain the design, and would crowd the guides out of the search results.
search:
  exclude: true
