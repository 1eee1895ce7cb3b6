FROM dms.local/base:1 AS tools
RUN mkdir -p /tools/bin && echo tool > /tools/bin/t && chown -R 7:8 /tools && ln -s /tools/bin /short

FROM dms.local/base:1
ARG CACHE=/var/cache/deep/down
WORKDIR /work
RUN --mount=type=cache,target=$CACHE --mount=type=cache,id=other,target=own,uid=5,gid=6,mode=0700,sharing=locked \
    echo kept > $CACHE/file; stat -c '%n %a %u:%g' $CACHE own > caches; echo beside > /var/cache/beside
RUN --mount=type=cache,id=/var/cache/deep/down,target=/tmp \
    --mount=type=cache,target=/seeded,from=tools,source=/tools \
    --mount=type=tmpfs,target=/memory/fast,size=1m \
    cat /tmp/file /seeded/bin/t > again; printf '#!/bin/sh\ndf -k .' > /memory/fast/x; chmod +x /memory/fast/x; \
    cd /memory/fast; ./x | awk 'NR==2 {print $2}' > /work/size
RUN --mount=source=a.txt,target=a.txt --mount=target=/src,rw --mount=from=tools,src=/short,dst=/y \
    cat a.txt /y/t > bound; stat -c '%n %a %u:%g' /y/t /src/app/run.sh a.txt >> bound; ls -A /src >> bound; \
    readlink /src/root/etc/enabled/site >> bound; echo more > /src/new; touch a.txt || echo read-only >> bound
USER nobody
RUN --mount=type=secret,id=token --mount=type=secret,id=token,target=/etc/new/token,uid=65534,mode=0440 \
    --mount=type=secret,id=token,env=TOKEN --mount=type=secret,id=absent --mount=type=ssh \
    stat -c '%n %a %u:%g' /run/secrets/* /etc/new/token > /tmp/secrets; \
    md5sum < /etc/new/token >> /tmp/secrets; printf %s "$TOKEN" | md5sum >> /tmp/secrets
