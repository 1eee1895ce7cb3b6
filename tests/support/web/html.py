"""Extract the main part and the text of a page."""

import re
from html import unescape


def extract_main(people, row, tab=""):
    page = people.client("bob").get(f"/deployments/{row.pk}/{tab}").content.decode()
    return re.sub(r"<dialog.*?</dialog>", "", page[page.index("<main") : page.index("</main>")], flags=re.S)


def extract_text(html):
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", html)).split())
