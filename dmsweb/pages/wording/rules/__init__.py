"""The words and links of pages, without Django."""
