ARG TAG=1 GLOBAL="from above"
FROM dms.local/base:${TAG} AS base
ARG INHERITED=yes GLOBAL
ENV A="one two" B='$A' C=a\ b PATH=/opt/bin:$PATH SHADOWED=env
ENV OLD  form with "$A" \$A
VOLUME /data
RUN mkdir /data && echo kept > /data/file

FROM base
ARG SHADOWED=arg LATER=arg GIVEN=default
ENV LATER=env A=three D=$A
LABEL "a b"="$GIVEN" c=${GLOBAL}
CMD ["serve"]
RUN echo $INHERITED $GLOBAL $SHADOWED $LATER $GIVEN $http_proxy > /data/variables
ENTRYPOINT ["/bin/echo"]
ARG PORTS="80 53/udp"
EXPOSE $PORTS
STOPSIGNAL SIGINT
HEALTHCHECK --interval=7s CMD true
USER nobody
WORKDIR /home/$INHERITED
WORKDIR below
RUN touch mine
