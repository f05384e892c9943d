# orch on a Mac, in a virtual machine of Lima. RELEASE is the address of a release, or its folder below your home:
#
#   limactl start --set '.param.RELEASE = "https://example.org/orch/0.3.0"' deploy/lima/orch.yaml
#   limactl shell orch orch up -d
minimumLimaVersion: 2.0.0
base: ["template:_images/debian-13"]

vmType: vz
vmOpts:
  vz:
    # Runs images for amd64 on Apple's processors.
    rosetta: {enabled: true, binfmt: true}
containerd: {system: false, user: false}

# At the same path, so that stack files and their bind mounts mean the same inside.
mounts:
  - location: "~"
    writable: true

param:
  RELEASE: ""

provision:
  - mode: system
    script: |
      #!/bin/sh
      set -eu
      # Lima runs this at every boot.
      if [ ! -e /usr/local/bin/orch ]; then
        case ${PARAM_RELEASE:?set .param.RELEASE} in
          http://* | https://*) curl --fail --silent --show-error --location --output /run/install.sh "$PARAM_RELEASE/install.sh" ;;
          *) cp "$PARAM_RELEASE/install.sh" /run/install.sh ;;
        esac
        sh /run/install.sh "$PARAM_RELEASE"
      fi
      # A second name for the user's own group: a new membership would not reach the connection that Lima has already opened.
      getent group orch >/dev/null || groupadd --non-unique --gid "$(id -g '{{.User}}')" orch
      systemctl daemon-reload
      systemctl enable --now orch.service orch-docker.socket

probes:
  - description: the agent of orch
    script: |
      #!/bin/sh
      timeout 120 sh -c 'until systemctl is-active --quiet orch.service; do sleep 1; done'
    hint: orch did not start. See /var/log/cloud-init-output.log in the machine.

portForwards:
  - guestSocket: /run/orch/docker.sock
    hostSocket: "{{.Dir}}/sock/docker.sock"

message: |
  Run orch with:         limactl shell {{.Name}} orch up -d
  For Docker's clients:  export DOCKER_HOST="unix://{{.Dir}}/sock/docker.sock"
