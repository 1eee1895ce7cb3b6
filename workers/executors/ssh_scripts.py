"""The shell scripts that start an ssh session inside a workload, hang it up, and kill what it has left running.

They run in dash, bash and BusyBox, and need no other program in the image.
"""

from typing import Final

from deployments.exec.rules import SshCommand

# Reads the files of a login shell. The /etc/profile of Debian and Alpine overwrites PATH, which would hide an image's
# conda or virtual environment. So the image's PATH is put back, between what the profile has prepended and appended.
_READ_PROFILES: Final = r"""
unset ENV BASH_ENV
[ -z "$DMS_ENV" ] || export ENV="$DMS_ENV"
[ -z "$DMS_BASH_ENV" ] || export BASH_ENV="$DMS_BASH_ENV"
unset DMS_ENV DMS_BASH_ENV
if [ -n "$BASH_VERSION" ]; then
  set +o posix
  shopt -u inherit_errexit 2>/dev/null
  [ "$HISTFILE" != ~/.sh_history ] || HISTFILE=~/.bash_history
fi
dms_path=$PATH
[ ! -r /etc/profile ] || command . /etc/profile
case :$PATH: in *:"$dms_path":*) ;; *)
  dms_rest=$PATH: dms_front= dms_append=
  while [ -n "$dms_rest" ]; do
    dms_entry=${dms_rest%%:*} dms_rest=${dms_rest#*:}
    case ${dms_entry%/*} in ''|/usr|/usr/local) dms_append=1 ;; esac
    case :$dms_path: in *:"$dms_entry":*) continue ;; esac
    if [ -n "$dms_append" ]; then dms_path=$dms_path:$dms_entry; else dms_front=$dms_front$dms_entry:; fi
  done
  export PATH="$dms_front$dms_path"
esac
unset dms_path dms_rest dms_front dms_append dms_entry
if [ -n "$BASH_VERSION" ] && [ -r ~/.bash_profile ]; then . ~/.bash_profile
elif [ -n "$BASH_VERSION" ] && [ -r ~/.bash_login ]; then . ~/.bash_login
elif [ -r ~/.profile ]; then command . ~/.profile
fi
case ${BASH_VERSION:+bash}:$- in
  bash:*i*) ;;
  bash:*) [ ! -r "${BASH_ENV-}" ] || . "$BASH_ENV" ;;
  *i*) [ ! -r "${ENV-}" ] || . "$ENV" ;;
esac
"""

_SET_ENVIRONMENT: Final = r"""
dms_uid= dms_shell=
while read -r dms_key dms_uid dms_rest; do [ "$dms_key" != Uid: ] || break; done </proc/self/status
USER=${USER:-$dms_uid}
[ ! -r /etc/passwd ] ||
while IFS=: read -r dms_name dms_rest dms_id dms_rest || [ -n "$dms_name" ]; do
  if [ "$dms_id" = "$dms_uid" ]; then USER=$dms_name dms_shell=${dms_rest##*:}; break; fi
done </etc/passwd
# In an image, nologin and plain sh are defaults that nobody has chosen.
case ${dms_shell##*/} in sh|ash) dms_shell= ;; *sh) ;; *) dms_shell= ;; esac
[ -x "$dms_shell" ] || dms_shell=$(command -v bash) || dms_shell=/bin/sh
export USER LOGNAME="$USER" SHELL="$dms_shell" LANG="${LANG:-C.UTF-8}" DMS_LEADER="$$."
export SSH_CONNECTION='127.0.0.1 0 127.0.0.1 22'
# With this variable, bash reads ~/.bashrc before a command, and would skip the image's BASH_ENV.
[ -n "$BASH_ENV" ] || export SSH_CLIENT='127.0.0.1 0 22'
for dms_tty in /dev/pts/*; do [ ! "$dms_tty" -ef /proc/self/fd/0 ] || export SSH_TTY="$dms_tty"; done
umask 022
cd 2>/dev/null || cd /
unset SHLVL OLDPWD
# A shell begins its error messages with the name by which it was called.
[ ! "$(command -v "${SHELL##*/}")" -ef "$SHELL" ] || dms_shell=${SHELL##*/}
"""

_RUN_COMMAND: Final = 'exec "$dms_shell" -c "$1"'

# $1 has the script that reads the profiles. A shell gets it through a pipe, because the image may be read-only. An
# interactive login bash accepts another startup file only in POSIX mode, which that script turns off again.
_RUN_LOGIN_SHELL: Final = r"""
case ${SHELL##*/} in bash|sh|dash) ;; *) exec "$dms_shell" -l ;; esac
export DMS_ENV="$ENV" DMS_BASH_ENV="$BASH_ENV"
unset BASH_ENV
if [ "${SHELL##*/}" = bash ]; then
  exec "$SHELL" --norc -c '
    exec 9< <(printf "exec 9<&-%s" "$1")
    [ ! -t 0 ] || ENV=/proc/self/fd/9 exec -a -bash "$SHELL" --login --posix
    BASH_ENV=/proc/self/fd/9 exec -a -bash "$SHELL" --login --noprofile' bash "$1"
elif [ -t 0 ]; then
  export ENV=/proc/self/fd/9
  exec "$dms_shell" 9<<END
exec 9<&-$1
END
else
  eval "shift$1"
  exec "$dms_shell"
fi
"""

# `read` drops the NUL bytes between the variables. The name in `stat` may have spaces and parentheses.
_PROCESS_FUNCTIONS: Final = r"""
exec 2>/dev/null
LC_ALL=C
has_variable() {
  line=
  while IFS= read -r line || [ -n "$line" ]; do
    case $line in *"$1"*) return 0 ;; esac
    line=
  done <"$process/environ"
  return 1
}
read_stat() {
  read -r line <"$process/stat" || return 1
  set -- ${line##*) }
  pid=${process#/proc/} session=$4 tty=$5
  [ "$1" != Z ]
}
"""

# Does what `sessions.hang_up` does, where the node may not signal the container's processes.
_HANG_UP: Final = r"""
for process in /proc/[0-9]*; do
  read_stat && has_variable "$1" && has_variable "DMS_LEADER=$pid." || continue
  [ "$tty" != 0 ] || pid=-$pid
  kill -HUP "$pid"
  kill -CONT "$pid"
done
exit 0
"""

# A process may have cleared its environment, so the whole kernel session of a marked one goes. The rounds catch
# children that were forked meanwhile.
_KILL: Final = r"""
sessions=' '
for round in 1 2 3 4 5 6 7 8; do
  for process in /proc/[0-9]*; do
    read_stat && [ "$session" -gt 1 ] && has_variable "$1" && sessions="$sessions$session "
  done
  killed=
  for process in /proc/[0-9]*; do
    read_stat && case $sessions in *" $session "*) kill -KILL "$pid" && killed=1 ;; esac
  done
  [ -n "$killed" ] || exit 0
done
exit 1
"""


def build_start_argv(command: SshCommand) -> list[str]:
    """Return the command line that runs a command or a login shell as sshd does."""
    if command.line is None:
        return ["/bin/sh", "-c", _SET_ENVIRONMENT + _RUN_LOGIN_SHELL, "sh", _READ_PROFILES]
    return ["/bin/sh", "-c", _SET_ENVIRONMENT + _RUN_COMMAND, "sh", command.line]


def build_hang_up_argv(marker: str) -> list[str]:
    """Return the command line that hangs up the session whose environment contains `marker`."""
    return ["/bin/sh", "-c", _PROCESS_FUNCTIONS + _HANG_UP, "sh", marker]


def build_kill_argv(marker: str) -> list[str]:
    """Return the command line that kills the processes whose environment contains `marker`. It fails if any is left."""
    # The first line is what the timeline of another site shows.
    return ["/bin/sh", "-c", f"# end a revoked ssh login{_PROCESS_FUNCTIONS}{_KILL}", "sh", marker]
