"""Images for compose files where no registry can be reached, and a trial of each file.

python -m bench.compose FOLDER              # build an image under every name that the files below FOLDER mention
python -m bench.compose FOLDER --deploy     # then deploy each file on the site of DMS_HOME and ask its ports
python -m bench.compose.agree CHECKOUT      # read the cases of compose-go's tests here and with Docker Compose

catalog.toml    what is known of public images: entrypoint, user, volumes, required variables
base            a Debian with the real databases and servers, made once with debootstrap
names           the images of a folder of compose files
images          builds one image for each name
stand_in        runs inside: it behaves as the program that cannot be had here
beside.toml     files that projects have beside their compose file
trial           deploys a file and asks its ports
go_cases        the compose files in the Go tests of compose-go
config          compares our reading of files with the print of `docker-compose config`
agree           counts the cases that agree

PostgreSQL, MariaDB, Redis, nginx and memcached are real. Other programs have a stand-in. A trial deploys a copy of the
project with the files of beside.toml. It prints whether all services are up, whether their ports answer, and what
`deploy` listed as different.

The first run needs root, debootstrap and some minutes. The site must be onboarded, and the command gives its owner the
allowances and the ports from 80 that such files need. `--remove` removes the images.
"""
