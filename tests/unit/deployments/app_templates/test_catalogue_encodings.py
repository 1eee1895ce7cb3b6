"""A catalogue's template is read as it was written, or left out with the cause."""

from deployments.app_templates.catalogue import load_catalogue_index, write_catalogue

COMPOSE = "services:\n  web:\n    image: nginx\n    environment: [GREETING=café]\n"


def test_utf16_is_read_and_a_code_page_is_named_as_a_problem(tmp_path):
    files = {"wide.yaml": COMPOSE.encode("utf-16"), "western.yaml": COMPOSE.encode("cp1252")}
    write_catalogue(tmp_path, "0" * 40, files, files.get, coolify=False)
    index = load_catalogue_index(tmp_path)
    assert index.wrong == ("western: line 4: byte 0xe9 is not UTF-8; save the file as UTF-8",)
    assert [file.read_text("utf-8") for file in tmp_path.rglob("*.yaml")] == [COMPOSE]
