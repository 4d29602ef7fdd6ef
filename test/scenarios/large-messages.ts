import type { Fixture } from "./fixture.ts";

const UNTIL_WRITABLE = "until touch /etc/pve/lived-in; do sleep 1; done";

/** Makes these nodes a cluster that was created without `netmtu`. */
export async function sendLargeMessages(lab: Fixture, nodes: readonly [string, ...string[]]): Promise<void> {
  await lab.sh(
    nodes[0],
    `set -e; ${UNTIL_WRITABLE}
    sed -e '/netmtu/d' -e 's/config_version: .*/config_version: 50/' /etc/pve/corosync.conf > /etc/pve/corosync.conf.new
    mv /etc/pve/corosync.conf.new /etc/pve/corosync.conf`,
  );
  for (const node of nodes)
    await lab.sh(
      node,
      `set -e; while grep -q netmtu /etc/corosync/corosync.conf; do sleep 1; done
      systemctl restart corosync; ${UNTIL_WRITABLE}`,
    );
}
