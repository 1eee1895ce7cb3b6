"""Packages are installed by uv with what people have set for pip."""

from dmsweb.launch.installer import build_uv_environment, build_uv_options, parse_pip_settings

LISTING = """\
:env:.extra-index-url='https://two.example/simple https://three.example/simple'
global.cert='/etc/ssl/own.pem'
global.extra-index-url='https://weaker.example/simple'
global.index-url='https://one.example/simple'
install.find-links='/tmp {missing}'
not a setting
global.timeout=
"""


def test_pip_settings_are_translated_for_uv(tmp_path):
    settings = parse_pip_settings(LISTING.format(missing=tmp_path / "missing"))

    assert list(build_uv_options(settings)) == [
        *("--default-index", "https://one.example/simple"),
        *("--index", "https://two.example/simple", "--index", "https://three.example/simple"),
        *("--find-links", "/tmp"),
    ]
    assert build_uv_environment(settings) == {"SSL_CERT_FILE": "/etc/ssl/own.pem"}
    assert list(build_uv_options({"no-index": "true"})) == ["--no-index"]
