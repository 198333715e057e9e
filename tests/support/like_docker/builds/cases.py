"""The Dockerfiles. `inputs` has their base images and their context. Steps write what they see into files."""

from typing import NamedTuple


class Case(NamedTuple):
    text: str  # without a FROM, it starts from base:1
    flags: str = ""  # of the build command, which runs in the context
    ignore: str = ""  # .dockerignore
    older: str = ""  # for Docker 26, if it lacks the syntax: the same in other words
    error: str = ""  # both builds fail, ours with this message


CASES = {
    # ------------------------------------------------------------------------------------------------- configuration
    "settings": Case(r"""
        MAINTAINER Some One <one@example.com>
        ENV A="x y" B=z\ z INHERITED=new C=$INHERITED
        ENV LEGACY some "quoted"  words
        LABEL "a b"="c=d" from=here empty="" multi="one \
        two"
        EXPOSE 80 53/UDP 8000-8002/tcp
        VOLUME /one /two
        VOLUME ["/with space", "/$C"]
        STOPSIGNAL 9
        HEALTHCHECK --interval=1m30s --timeout=3s --start-period=1.5s --start-interval=2s --retries=4 CMD test -f $A
        USER app:staff
        ENTRYPOINT ["echo", "$A", "é"]
        CMD some $A
        ONBUILD RUN echo later
        """, "--label given=1 --label from=flag"),
    "inherited-settings": Case("FROM service:1\nEXPOSE 81\nVOLUME /more\nRUN id > id; pwd > pwd; echo $PATH $HOME > env"),
    "entrypoint-resets-command": Case("FROM service:1\nENTRYPOINT exec serve\nHEALTHCHECK NONE"),
    "emptied-settings": Case('FROM service:1\nENTRYPOINT []\nCMD []\nUSER root\nWORKDIR /\nHEALTHCHECK CMD ["a", "b"]'),
    "shell": Case('SHELL ["/bin/env", "VIA=shell", "sh", "-ec"]\nRUN echo $VIA > /via\nCMD run\nENTRYPOINT start'),
    "scratch": Case('FROM scratch\nCOPY run.sh /\nCMD ["/run.sh"]'),
    "only-from": Case("FROM base:1"),
    "workdir": Case("""
        WORKDIR /a/b
        WORKDIR ../c/./d/
        USER app
        WORKDIR /owned/deep
        RUN pwd > here
        WORKDIR /var/old
        WORKDIR /lib//through-link/
        """),
    "users": Case("""
        USER app
        RUN echo $(id -u) $(id -G) $HOME > /tmp/name
        USER app:staff
        RUN echo $(id -u) $(id -g) $HOME > /tmp/group
        USER 4321
        RUN echo $(id -u) $(id -G) $HOME $(umask) > /tmp/number
        """),
    # -------------------------------------------------------------------------------------------- syntax and variables
    "lines": Case("""
        from base:1 as Lower
        run echo one \\
          # a comment
          two \\

          three '#' > /lines
        RUN ["sh", "-c", "echo \\"$0\\" > /json", "$HOME"]
        RUN [ -d /tmp ] && echo $((1<<4)) > /brackets
        """),
    "escape": Case("# escape=`\nFROM base:1\nENV A=c:\\dir `\n  B=`$A\nRUN echo $A `\n  $B > /escaped"),
    "windows-file": Case("\ufeffFROM base:1\r\nENV A=1 \\\r\n  B=2\r\nRUN echo $A$B > /crlf\r\n"),
    "expansion": Case(r"""
        ARG V=v1.2.3 EMPTY=
        LABEL a=${V#v} b=${V##*.} c=${V%.*} d=${V%%.*} e=${EMPTY:-d} f=${EMPTY-d} g=${V:+p} h=${UNSET+p} i=${V:?}
        LABEL j='$V' k="\$V \a \"" l=\$V m=${UNSET:-${V}x} n=$V$ o="it's" $V=key
        """),
    "replacement": Case("ARG V=1.2.3\nLABEL a=${V/./-} b=${V//./-}", older="ARG V=1.2.3\nLABEL a=1-2.3 b=1-2-3"),
    "arguments": Case("""
        ARG TAG=1 GLOBAL=global HIDDEN=hidden
        FROM base:$TAG AS first
        ARG GLOBAL GIVEN=default UNSET
        ARG DERIVED=$GIVEN-$HIDDEN
        ENV GIVEN=env KEPT=$DERIVED
        ARG INHERITED=argument
        RUN env | grep -v HOSTNAME | sort > /first
        FROM first
        ARG TARGETPLATFORM TARGETOS TARGETARCH TARGETVARIANT BUILDPLATFORM
        RUN env | grep -v HOSTNAME | sort > /second
        """, "--build-arg GIVEN=given --build-arg UNDECLARED=x"),
    "predefined-arguments": Case(
        """
        RUN env | grep -i proxy | sort > /proxies; hostname > /hostname
        ENV no_proxy=env
        RUN env | grep -i no_proxy | sort > /both
        """,
        "--build-arg HTTP_PROXY=http://127.0.0.1:9 --build-arg no_proxy=given --build-arg BUILDKIT_SANDBOX_HOSTNAME=here",
    ),
    "run-documents": Case("""
        RUN <<EOF
        # no comment of the Dockerfile
        echo "$INHERITED" > /script
        false
        echo continues >> /script
        EOF
        RUN <<-EOF
        #!/bin/awk -f
        \tBEGIN { print "awk" > "/shebang" }
        \tEOF
        RUN cat <<ONE > /one && cat <<-'TWO' > /two
        $INHERITED
        ONE
        \t$INHERITED
        \tTWO
        """),
    "copy-documents": Case(r"""
        ARG NAME=world
        COPY <<EOF /etc/greeting
        "hello" '$NAME' ${UNSET:-default} \$NAME a\\b
        EOF
        COPY --chmod=755 --chown=app <<"one" <<two /documents/
        $NAME \n
        one
        two
        ADD <<EOF relative
        added
        EOF
        """),
    # -------------------------------------------------------------------------------------------------------- stages
    "stages": Case("""
        FROM base:1 AS build
        RUN mkdir -p /out/sub && echo built > /out/sub/file && chown -R app:staff /out && chmod 2750 /out/sub
        RUN ln -s /out/sub/file /out/link && ln /out/sub/file /out/hard && mkfifo /out/pipe
        FROM base:1 AS unneeded
        RUN false
        FROM base:1
        COPY --from=build /out /whole
        COPY --from=0 /out/link /followed
        COPY --from=BUILD --chown=1:2 out/sub /owned/
        COPY --from=service:1 /etc/passwd /from-image
        """),
    "target": Case("FROM base:1 AS a\nENV A=1\nFROM a AS b\nRUN touch /b\nFROM b\nRUN false", "--target b"),
    "triggers-of-an-image": Case("FROM triggers:1\nRUN cp /triggered/who /after"),
    "triggers-of-a-stage": Case("FROM base:1 AS a\nONBUILD RUN echo x >> /count\nONBUILD ENV T=1\nFROM a AS b\nFROM b"),
    "named-contexts": Case("""
        FROM base:1 AS replaced
        RUN false
        FROM alias
        COPY --from=replaced . /replaced/
        COPY --from=extra lib/util.py /
        RUN --mount=from=extra,target=/mnt ls /mnt > /tmp/listed
        """, "--build-context replaced=one --build-context extra=src --build-context alias=docker-image://base:1"),
    # -------------------------------------------------------------------------------------------------- COPY and ADD
    "whole-context": Case("COPY . /context"),
    "destinations": Case("""
        WORKDIR /app
        COPY a.txt .
        COPY a.txt renamed
        COPY a.txt new/
        COPY b.txt new
        COPY a.txt b.txt ../several/
        COPY src merged
        COPY two/ merged/
        COPY empty /created/empty
        COPY ["with space.txt", "é.txt", "/with space/"]
        COPY ../../a.txt /clamped
        COPY a.txt /lib/
        COPY src /lib
        COPY b.txt /var/old/file
        COPY modes/private /home/app
        """),
    "wildcards": Case("""
        COPY *.txt /texts/
        COPY ?.tx[a-z] .h* /some/
        COPY */package.json /last/
        COPY src/* /flattened/
        COPY a.txt missing* /optional/
        COPY READ* /single
        COPY odd[[]1].txt /escaped/
        """),
    "links": Case("""
        COPY links /kept
        COPY links/file links/absolute links/outside /followed/
        COPY links/directory /directory
        COPY links/directory/main.py /through
        COPY links/f* /matched/
        RUN ln -s /var/old/file /to-file && ln -s /var/old /to-directory
        COPY a.txt /to-file
        COPY b.txt /to-directory
        """),
    "owners": Case("""
        COPY --chown=app src /name/deep/
        COPY --chown=app:staff a.txt /group
        COPY --chown=7 a.txt /number
        COPY --chown=7:staff links /mixed
        COPY --chown=app modes /var/old
        USER app
        COPY a.txt /still-root/
        """),
    "modes": Case("""
        COPY modes /kept
        COPY modes/private /contents
        COPY --chmod=750 src /changed/deep
        COPY --chmod=0400 a.txt /new/file
        COPY --chmod=4755 a.txt /setuid
        """),
    "symbolic-modes": Case(
        "COPY --chmod=u+x,go= a.txt /a\nCOPY --chmod=a=rX run.sh b.txt /",
        older="COPY --chmod=700 a.txt /a\nCOPY --chmod=555 run.sh /\nCOPY --chmod=444 b.txt /",
    ),
    "link-flag": Case("COPY --link src /app/src\nCOPY --link --chown=5:6 a.txt /app/\nADD --link b.txt /var/old/"),
    "parents": Case(
        "COPY --parents */package.json /a/\nCOPY --parents src/./lib/*.py /b/\nCOPY --parents src/**/*.key /c/",
        older="""
        COPY one/package.json /a/one/
        COPY two/package.json /a/two/
        COPY src/lib/util.py /b/lib/
        COPY src/lib/keep.key /c/src/lib/
        COPY src/lib/deep /c/src/lib/deep
        """,
    ),
    "exclude": Case(
        "COPY --exclude=*.md --exclude=**/*.key src /src",
        older="COPY src /src\nRUN rm /src/notes.md /src/lib/keep.key /src/lib/deep/id.key",
    ),
    "archives": Case("""
        ADD archives/plain.tar /plain
        ADD archives/packed.tgz archives/fake.tar.gz a.txt /mixed/
        ADD archives/unnamed /var/old/
        ADD archives/*.bz2 /matched/
        ADD archives /directory
        COPY archives/plain.tar /copied/
        """),
    "archives-over-files": Case("""
        ADD archives/plain.tar /lib
        WORKDIR /twice
        ADD archives/plain.tar archives/packed.tgz ./
        """),
    "empty-matches": Case("COPY missing* /nothing/\nCOPY missing* /nothing-else"),
    "several-without-slash": Case("COPY one two /directories\nCOPY a.txt b.txt /tmp\nCOPY ?.txt /file"),
    "overwriting": Case("""
        RUN mkdir -p /t/lib/util.py.d && ln -s /etc/passwd /t/main.py && chown -R app /t && chmod 700 /t /t/lib
        COPY src /t
        RUN mkdir /u && echo old > /u/file
        COPY links /u
        COPY a.txt /var
        """),
    "times": Case("""
        FROM base:1 AS old
        RUN mkdir /d && touch -t 200102030405.06 /d/f /d
        FROM base:1
        COPY --from=old /d /d
        COPY a.txt /
        RUN stat -c '%n %Y' /d/f /a.txt > /times
        """),
    "links-of-a-stage": Case("""
        FROM base:1 AS a
        RUN echo x > /usr/lib/x.so.1 && ln -s /lib/x.so.1 /usr/lib/x.so && ln /usr/lib/x.so.1 /lib/y
        FROM base:1
        COPY --from=a /lib/x.so* /matched/
        COPY --from=a /lib /directory
        COPY --from=a /l*/y /through/
        RUN stat -c %h /directory/y > /hard-links
        """),
    "unpack-flag": Case("ADD --unpack=false archives/plain.tar /a/", older="COPY archives/plain.tar /a/"),
    "ignore-file": Case(
        "COPY . /context",
        ignore="# comment\n**.key\n!src/lib/keep.key\nlogs\n! logs/keep\n/*.md\nsrc//main.py\n?.txt\nmodes/*\n.dockerignore\n",
    ),
    "ignore-all-but": Case(
        "COPY . /context\nRUN --mount=target=/mnt find /mnt | sort > /mounted", ignore="*\n!src/lib\n!*/package.json\n**/deep"
    ),
    # ----------------------------------------------------------------------------------------------------------- RUN
    "deletions": Case("""
        COPY src /src
        RUN rm -r /src/lib /bin/vi /var/old && mkdir /var/old && touch /var/old/new && mv /home/app /home/moved
        RUN rm /src/main.py && mkdir /src/main.py && rm -r /var/old && echo file > /var/old && chmod 600 /etc/group
        """),
    "bare-root": Case("""
        FROM scratch
        COPY --from=base:1 /bin /bin
        # Docker leaves these three mount points behind.
        WORKDIR /dev
        WORKDIR /proc
        WORKDIR /sys
        WORKDIR /
        RUN echo $HOME $PATH > /seen
        """),
    "files-of-the-runtime": Case("RUN touch /dev/shm/gone /dev/gone /run/kept /tmp/kept && cat /etc/hosts > /dev/null"),
    "special-files": Case("RUN mkfifo /pipe && mknod /null c 1 3 && touch /a && chown 70000:70001 /a && chmod 6711 /a"),
    "files-beside-mounts": Case("""
        RUN --mount=type=cache,target=/new/deep/cache --mount=source=a.txt,target=/other/deep/a touch /new/kept
        RUN --mount=type=tmpfs,target=/t --mount=source=src,target=/t/src stat -c '%n %a' /t /t/src > /nested
        RUN --mount=type=cache,target=/lib/cache touch /usr/lib/cache/gone
        USER app
        WORKDIR /home/app
        RUN --mount=type=cache,target=.cache/tool,uid=1000 touch .cache/tool/gone && stat -c '%a %u' .cache > parent
        """),
    "volume-keeps-changes": Case("VOLUME /data\nRUN mkdir -p /data && echo kept > /data/file"),
    "bind-mounts": Case("""
        FROM base:1 AS tools
        RUN mkdir /tools && echo tool > /tools/file
        FROM base:1
        WORKDIR /app
        RUN --mount=type=bind,source=one/package.json,target=package.json cp package.json copied
        RUN --mount=target=. stat -c '%n %a %u:%g' modes/* > /listed; touch new 2> /dev/null || touch /read-only
        RUN --mount=source=src,target=/deep/er/src,rw rm /deep/er/src/main.py && ls /deep/er/src > /written
        RUN --mount=from=tools,source=/tools,target=/var/old --mount=source=links/file,target=/f cat /var/old/file /f > /both
        """),
    "cache-mounts": Case("""
        RUN --mount=type=cache,target=/root/.cache/tool echo first > /root/.cache/tool/file
        RUN --mount=type=cache,target=/root/.cache/tool,sharing=locked cp /root/.cache/tool/file /shared
        RUN --mount=type=cache,id=own,target=/c,uid=1000,gid=50,mode=0750,sharing=private stat -c '%a %u:%g' /c > /owner
        RUN --mount=type=cache,id=seeded,target=/c,from=base:1,source=/var/old cat /c/file > /seeded
        """),
    "tmpfs-and-network": Case("""
        RUN --mount=type=tmpfs,target=/scratch,size=1m touch /scratch/gone && df -k /scratch | awk 'END { print $2 }' > /size
        RUN --network=none ip -o link | grep -c eth > /interfaces; true
        """),
    "secrets": Case("""
        RUN --mount=type=secret,id=token stat -c '%a %u:%g %s' /run/secrets/token > /default
        RUN --mount=type=secret,id=token,target=/home/app/.token,uid=1000,mode=0440 stat -c '%a %u' /home/app/.token > /own
        RUN --mount=type=secret,id=absent --mount=type=ssh test ! -e /run/secrets/absent
        """, "--secret id=token,src=a.txt"),
    "secret-variable": Case(
        'RUN --mount=type=secret,id=token,env=TOKEN printf %s "$TOKEN" | wc -c > /length',
        "--secret id=token,src=a.txt",
        older="RUN --mount=type=secret,id=token wc -c < /run/secrets/token > /length",
    ),
    # ------------------------------------------------------------------------------------------------------ failures
    "failing-step": Case("RUN exit 3", error="exit code 3"),
    "missing-source": Case("COPY missing /", error="missing"),
    "ignored-source": Case("COPY a.txt /", ignore="a.txt", error="a.txt"),
    "dangling-source": Case("COPY links/dangling /", error="links/dangling"),
    "directory-onto-file": Case("COPY src /etc/passwd", error="/etc/passwd"),
    "missing-mount-source": Case("RUN --mount=source=missing,target=/m true", error="missing"),
    "missing-secret": Case("RUN --mount=type=secret,id=token,required true", error="token"),
    "file-onto-directory": Case("RUN mkdir -p /t/main.py/x\nCOPY src /t", error="main.py"),
    "directory-onto-link": Case("RUN mkdir /t && ln -s /var /t/lib\nCOPY src /t", error="/t/lib"),
    "unknown-user": Case("USER nobody\nRUN true", error="nobody"),
    "required-variable": Case("LABEL a=${NAME:?}", error="NAME is not set"),
    "cycle": Case("FROM base:1 AS a\nCOPY --from=b /bin /b\nFROM a AS b", error="must be defined before"),
}  # fmt: skip
