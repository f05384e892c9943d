# An image of orch. Its context is a folder that deploy/release has made:
#
#   orch image build -f deploy/Dockerfile -t orch RELEASE
#   orch container run -d --name inner --privileged orch

# Any image with a shell, which CI jobs need.
ARG BASE=busybox:latest

# Runs on the builder's processor, so that an image for the other one needs no emulator.
FROM --platform=$BUILDPLATFORM $BASE AS installed
ARG TARGETARCH
# busybox has no openssl, and a key from the same folder would prove nothing.
RUN --mount=type=bind,target=/release sh /release/install.sh --no-key --prefix /opt/orch --architecture "$TARGETARCH" /release

FROM $BASE
COPY --from=installed /opt/orch/bin/orch /usr/bin/orch
COPY --from=installed /opt/orch/share/doc/orch/LICENSE /opt/orch/share/doc/orch/NOTICES /usr/share/doc/orch/
# A container's own root is an overlay, which cannot hold further overlays.
VOLUME /var/lib/orch
CMD ["orch", "agent"]
