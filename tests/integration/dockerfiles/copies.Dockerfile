FROM dms.local/base:1 AS made
RUN mkdir -p /out/sub && cd /out && echo one > sub/one.jar && ln sub/one.jar sub/two.jar && ln -s /etc/passwd link \
    && chown -R 7:8 sub && chmod 4750 sub/one.jar && chmod 700 sub

FROM dms.local/base:1
RUN echo 'app:x:1234:99::/:/bin/sh' >> /etc/passwd; echo 'staff:x:50:' >> /etc/group; \
    mkdir -p /real /kept/inner; chmod 700 /kept; chown 3:3 /kept; ln -s /real /through; ln -s /real /replaced
ARG MODE=640
COPY --chmod=$MODE a.txt /octal/new/
COPY --chmod=750 --chown=app app /octal/folder
COPY --chmod=u=rwX,go=rX,o-r --chown=app:staff app /symbolic
COPY --chmod=2755 --chown=12 a.txt /through/renamed
COPY --chown=nobody app /kept
COPY --link app /replaced/
COPY --link --chown=5:6 a.txt /kept/inner/
COPY --link --from=made /out /linked
COPY --chmod=644 --from=made /out/sub/*.jar /jars/
COPY --from=made /out /plain
COPY --exclude=*.sh --exclude=deep/x* app /some/
WORKDIR /here
COPY a.txt app/run.sh none* .
COPY none* /nothing/
COPY root/ /
COPY root/etc/enabled/inside /followed
ADD --chmod=600 a.txt packed.tar.gz /added/
