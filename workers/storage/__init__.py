"""The site's storage, a shared folder or S3. With one, the home is only a cache of what the site has accepted."""
