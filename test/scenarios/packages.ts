import type { Fixture } from "./fixture.ts";

/** Replaces a host's repositories with the folder /srv/apt. apt and dpkg are real. */
export async function useOwnRepository({ sh }: Fixture, host: string): Promise<void> {
  await sh(
    host,
    `rm -f /etc/apt/sources.list.d/*; mkdir -p /srv/apt
     echo 'deb [trusted=yes] file:/srv/apt ./' > /etc/apt/sources.list
     pveversion | grep -om1 '[0-9]*' | head -n1 > /srv/apt/major; ${INDEX}`,
  );
}

/** The index also lists a pve-manager of the host's release, too old to be installed, as a Proxmox repository would. */
export const INDEX = String.raw`cd /srv/apt; shopt -s nullglob; { for deb in *.deb; do dpkg-deb -f $deb
printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $deb $(stat -c %s $deb) $(sha256sum < $deb | cut -c-64); done
printf 'Package: pve-manager\nVersion: %s\nArchitecture: all\nFilename: ./none\nSize: 1\n\n' $(cat major); } > Packages`;

/** Adds a package with one configuration file to that repository. */
export async function offerPackage(
  { sh }: Fixture,
  host: string,
  name: string,
  version: string,
  postinst = "",
  depends = "dpkg",
): Promise<void> {
  await sh(
    host,
    `set -e; rm -rf /tmp/deb; mkdir -p /tmp/deb/DEBIAN /tmp/deb/etc; cd /tmp/deb/DEBIAN
     echo ${version} > ../etc/${name}.conf; echo /etc/${name}.conf > conffiles
     printf 'Package: ${name}\\nVersion: ${version}\\nArchitecture: %s\\nDepends: ${depends}\\n' $(dpkg --print-architecture) > control
     printf 'Maintainer: lab\\nDescription: for a test\\n' >> control
     printf '#!/bin/sh\\n${postinst}\\n' > postinst; chmod 755 postinst
     dpkg-deb --build /tmp/deb /srv/apt; ${INDEX}; sync`,
  );
}

/**
 * Gives a host a mock of the boot loader and of proxmox-boot-tool (docs/dev/facts/proxmox.md#reboots), with `kernel`
 * running. `uname -r` then prints what the boot loader chose at the last boot.
 */
export async function mockBootLoader({ sh }: Fixture, host: string, kernel = "9.8"): Promise<void> {
  await sh(
    host,
    `set -e; mkdir -p /boot /etc/kernel; touch /boot/vmlinuz-${kernel}; echo ${kernel} > /boot/running
cat > /usr/local/bin/uname <<'END'
#!/bin/sh
[ "$1" = -r ] && exec cat /boot/running
exec /bin/uname "$@"
END
cat > /usr/sbin/proxmox-boot-tool <<'END'
#!/bin/sh
cd /etc/kernel
case "$*" in
  "kernel pin "*" --next-boot") echo "$3" > next-boot-pin ;;
  "kernel pin "*) echo "$3" > proxmox-boot-pin ;;
  "kernel unpin --next-boot") rm -f next-boot-pin ;;
  "kernel unpin") rm -f next-boot-pin proxmox-boot-pin ;;
  refresh) cat next-boot-pin proxmox-boot-pin 2>/dev/null | head -n1 > /boot/default ;;
  boot) { cat /boot/default; ls -r /boot | sed -n s/^vmlinuz-//p; } | head -n1 > /boot/running
    rm -f next-boot-pin; "$0" refresh; cp /boot/default /boot/after-power-cycle ;;
  *) exit 1 ;;
esac
END
cat > /etc/systemd/system/proxmox-boot-cleanup.service <<'END'
[Service]
Type=oneshot
ExecStart=/usr/sbin/proxmox-boot-tool boot
[Install]
WantedBy=multi-user.target
END
chmod +x /usr/local/bin/uname /usr/sbin/proxmox-boot-tool; systemctl enable --quiet proxmox-boot-cleanup`,
  );
}
