FROM scratch AS empty
COPY --link --chmod=755 app /app

FROM scratch
COPY --link --from=empty / /
COPY <<EOF /etc/note
nothing else
EOF
CMD ["/app/run.sh"]
