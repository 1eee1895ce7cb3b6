"""The programs in which people write code. Neither asks for news or updates."""

from tests.support.apps.image import Image, make_user_line
from tests.support.apps.installed import Conda

JUPYTER_SETTINGS = """c.ServerApp.ip = ""
c.ServerApp.open_browser = False
c.LabApp.news_url = None
c.LabApp.check_for_updates_class = "jupyterlab.NeverCheckForUpdate"
c.LabApp.extension_manager = "readonly"
"""
JUPYTERLAB = Image(
    official="quay.io/jupyter/scipy-notebook:2026-07-28",
    contents=(Conda(("jupyterlab=4.6.4", "python=3.13", "tini")),),
    files={
        "/usr/local/bin/start-notebook.py": '#!/bin/sh\nexec jupyter lab "$@"\n',
        "/etc/jupyter/jupyter_server_config.py": JUPYTER_SETTINGS,
    },
    layout=f"""{make_user_line("jovyan", 1000, 100)}
USER 1000
WORKDIR /home/jovyan
RUN mkdir work
ENV HOME=/home/jovyan SHELL=/bin/bash JUPYTER_PORT=8888
EXPOSE 8888
ENTRYPOINT ["tini", "-g", "--"]
CMD ["start-notebook.py"]
""",
)


DEBIAN = Image(official="debian:13", layout='CMD ["bash"]\n')
