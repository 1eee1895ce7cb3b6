FROM dms.local/base:1
ARG WHO=world FILE=archive.tar.gz
ENV EMPTY=
COPY <<EOF /etc/greeting
Hello "$WHO", '${WHO}' \$WHO ${NONE:-default} ${EMPTY-unset} ${WHO:+set} a\\b \n
# no comment
${FILE%%.*} ${FILE%.*} ${FILE#*.} ${FILE##*.} ${FILE/a/A} ${FILE//a/A}
EOF
COPY --chmod=755 <<-"run.sh" <<second.txt a.txt /several/
	#!/bin/sh
		echo $WHO
	run.sh
	$WHO
second.txt
RUN <<EOF
set -e
echo "$WHO $((1 << 2))" > /script
EOF
RUN <<EOF
#!/bin/sh -e
echo "$0 $WHO" > /program
EOF
RUN cat <<A > /first && cat <<-'B' > /second
$WHO
A
	$WHO
	B
RUN echo "a <<b" $((1<<3)) > /none
COPY app /plain
ADD packed.tar.gz /unpacked
