/**
 * A single node has no quorum from the moment at which it lists a joining host until that host arrives. If the host
 * loses its power or its connection, nobody else can remove it again, so the node does that itself. It uses a shell
 * script, because it need not have tailmox. A larger cluster keeps its quorum, and needs none of this.
 */

import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import type { Failure } from "../../host/run.ts";
import { fillIn } from "../../host/script.ts";
import { installUnit, removeUnit, unitArgument, unitFile } from "../../host/unit.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { AFTER_TIMEOUT_S } from "../../state/records/join-guard.ts";
import TEMPLATE from "./await-join.sh" with { type: "text" };

const SCRIPT = "/var/lib/tailmox/await-join";

/** It also starts at boot, and then waits for its full time again. */
const SERVICE = unitFile(
  "tailmox-await-join.service",
  `# Written by tailmox; removed when the join has succeeded or was undone.
[Unit]
Description=tailmox: removes a joining host that never arrives
After=pve-cluster.service

[Service]
ExecStart=/bin/sh ${SCRIPT}
Restart=on-failure
RestartSec=20

[Install]
WantedBy=multi-user.target
`,
);

interface Awaited {
  readonly node: string;
  readonly address: string;
  readonly timeoutMs: number;
}

/** Starts the service on `member`. It acts only after the joining host's own rollback is due. Throws E_GUARD. */
export async function awaitJoin(member: Host, { node, address, timeoutMs }: Awaited): Promise<void> {
  const text = fillIn(TEMPLATE, {
    NODE: unitArgument(node),
    ADDRESS: unitArgument(address),
    WITHIN: Math.ceil(timeoutMs / 1000) + AFTER_TIMEOUT_S,
  });
  const failure: Failure = (command, likely) =>
    new UserError("E_GUARD", `the join was not started: ${command} failed on ${member.name}`, {
      likely,
      fix: `on ${member.name}, check systemctl status and df -h /var/lib, then run ${advised("up")} again`,
    });
  const change = {
    what: `remove ${node} unless it arrives`,
    undo: `systemctl disable --now ${SERVICE.name}`,
  };
  await member.change(change, async (writer) => {
    // The script would take the certificate of an earlier node of this name for a finished join.
    await updatePveFile(writer, `/etc/pve/nodes/${node}/pve-ssl.pem`, () => undefined);
    const files = [{ path: SCRIPT, text }, SERVICE];
    await installUnit(writer, { files, enable: [SERVICE], restart: [SERVICE.name], failure });
  });
}

/** Removes the service once the outcome of the join is settled on both hosts. If this fails, it removes itself. */
export async function stopAwaitingJoin(member: Host): Promise<void> {
  await member
    .change({ what: `remove ${SERVICE.name}`, undo: "nothing" }, (writer) =>
      removeUnit(writer, { disable: [SERVICE.name], files: [SERVICE.path, SCRIPT] }),
    )
    .catch(() => undefined);
}
