"""The site's storage: where uploads, datasets, results, logs and templates lie if the home is not their only place."""
