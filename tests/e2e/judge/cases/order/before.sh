docker build --quiet --tag dms.local/judge-order:1 - <<'END'
FROM dms.local/base:1
ENTRYPOINT ["echo", "the entrypoint of the image:"]
CMD ["echo", "the command of the image"]
END
