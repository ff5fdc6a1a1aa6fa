"""Small helpers that know nothing about jobs: parsing, validation, deadlines and threads."""
