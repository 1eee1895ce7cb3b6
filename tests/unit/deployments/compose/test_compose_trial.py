"""The copies of compose files that `bench.compose` deploys."""

from pathlib import Path

from bench.compose.trial import completed
from dmsweb.client.uploads.compose import translate_compose_files
from tests.support.require import require


def test_trial_copy_includes_the_files_next_to_the_compose_file(tmp_path: Path) -> None:
    digest = "@sha256:" + "0" * 64
    for name in ("gitea", "nextcloud", "plausible"):
        (tmp_path / "public" / name).mkdir(parents=True)
        (tmp_path / "public" / name / "compose.yaml").write_text(f"image: postgres:alpine{digest}\n")
    own = tmp_path / "public" / "plausible" / "plausible-conf.env"
    own.write_text("BASE_URL=http://own\n")
    with completed(tmp_path / "public", tmp_path / "scratch") as copies:
        gitea, nextcloud, plausible = copies
        assert gitea.read_text() == "image: postgres:16-alpine\n"
        assert nextcloud.read_text() == "image: postgres:alpine\n"
        assert "POSTGRES_PASSWORD=" in (nextcloud.parent / "db.env").read_text()
        assert (plausible.parent / own.name).read_text() == own.read_text()
    assert not (tmp_path / "public" / "nextcloud" / "db.env").exists()


def test_every_public_file_converts(tmp_path: Path) -> None:
    with completed(Path(require("shared")) / "compose-real", tmp_path) as files:
        errors = {
            file.parent.name: list(translate_compose_files([str(file)], file.parent).errors) for file in files
        }
    assert len(errors) >= 20
    assert {name: found for name, found in errors.items() if found} == {}
