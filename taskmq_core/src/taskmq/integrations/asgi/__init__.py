"""What the FastAPI and Litestar integrations share. It imports neither framework."""
