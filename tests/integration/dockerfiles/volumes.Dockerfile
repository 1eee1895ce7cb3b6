FROM with-volume
COPY --chmod=600 a.txt /data/
RUN --mount=type=secret,id=token,target=/data/new/token \
    echo new > /data/changed; rm -r /data/gone; mkdir /data/made; chown 9 /data/made
