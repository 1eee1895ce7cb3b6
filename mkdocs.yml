# `mkdocs build` makes a static site of docs/. The order of its pages is that of docs/contents.md, as in Help.
site_name: dmsweb
strict: true
hooks: [deploy/manual.py]
extra_css: [site.css]
exclude_docs: |
  *.dot
  /development/
theme:
  name: readthedocs
  highlightjs: false  # it would be loaded from another host
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
