"""One function per page. Each returns the data of both its template and its JSON endpoint."""
