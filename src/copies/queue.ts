import { UserError } from "../errors.ts";
import { type FirstCopy, parseQueue, QUEUE_FILE, type Queue } from "../health/first-copies.ts";
import { type Host, PROGRAM, type Reader } from "../host/host.ts";
import { uninterrupted } from "../host/interrupt.ts";
import { orFail } from "../host/run.ts";
import { isSame } from "./facts.ts";

const UNIT = "tailmox-copy.service";
const UNIT_FILE = `/etc/systemd/system/${UNIT}`;

const SERVICE = `# Written by tailmox copy. It removes itself when all is sent.
[Unit]
Description=Sends first copies of guests to other members (tailmox copy)
After=pve-cluster.service tailscaled.service zfs.target
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=${PROGRAM} copy --service
Environment=HOME=/root
Restart=on-failure
RestartSec=30
Nice=10

[Install]
WantedBy=multi-user.target
`;

/** Throws E_COPY_FAILED where the file is damaged. */
export async function readQueue(host: Reader): Promise<FirstCopy[]> {
  const text = await host.text(QUEUE_FILE);
  const copies = text === undefined ? [] : parseQueue(text)?.copies;
  if (copies) return copies;
  throw new UserError("E_COPY_FAILED", `${QUEUE_FILE} on ${host.name} cannot be read`, {
    likely: "somebody edited it, or a newer tailmox wrote it",
    fix: "delete it, and ask for the copies again: they go on where they are",
  });
}

/** For the service; all others use `editQueue`. */
export async function writeQueue(host: Host, copies: FirstCopy[]): Promise<void> {
  const queue: Queue = { schemaVersion: 1, writtenMs: Date.now(), copies };
  await host.change({ what: `write ${QUEUE_FILE}`, undo: "tailmox copy --stop" }, (writer) =>
    writer.write(QUEUE_FILE, `${JSON.stringify(queue)}\n`, 0o600),
  );
}

/** With the service stopped, so that the file has one writer. What it was sending resumes afterwards. */
export async function editQueue(
  host: Host,
  edit: (copies: FirstCopy[]) => Promise<FirstCopy[]>,
): Promise<void> {
  await uninterrupted(async () => {
    await host.change({ what: `stop ${UNIT}`, undo: `systemctl start ${UNIT}` }, async (writer) => {
      if ((await writer.text(UNIT_FILE)) !== undefined) await must(writer, ["systemctl", "stop", UNIT]);
    });
    try {
      await writeQueue(host, await edit(await readQueue(host)));
    } finally {
      await ((await readQueue(host)).length > 0 ? startService(host) : removeService(host));
    }
  });
}

/** Those that are queued already keep their place, and what they have done. */
export async function enqueue(host: Host, asked: readonly FirstCopy[]): Promise<void> {
  await editQueue(host, async (copies) => [
    ...copies.map((old) => {
      const copy = asked.find((one) => isSame(one, old));
      if (!copy) return old;
      return { ...copy, sent: union(old.sent, copy.sent), datasets: union(old.datasets, copy.datasets) };
    }),
    ...asked.filter((one) => !copies.some((old) => isSame(one, old))),
  ]);
}

export function union(some: readonly string[], more: readonly string[]): string[] {
  return [...new Set([...some, ...more])];
}

async function startService(host: Host): Promise<void> {
  await host.change({ what: `start ${UNIT}`, undo: "tailmox copy --stop" }, async (writer) => {
    await writer.write(UNIT_FILE, SERVICE, 0o644);
    await must(writer, ["systemctl", "enable", "--quiet", UNIT]);
    await must(writer, ["sync", "/etc/systemd/system/multi-user.target.wants"]);
    await must(writer, ["systemctl", "start", UNIT]);
  });
}

export async function removeService(host: Host): Promise<void> {
  await host.change({ what: `remove ${UNIT}`, undo: "tailmox copy GUEST HOST" }, async (writer) => {
    await writer.remove(QUEUE_FILE);
    await writer.run(["systemctl", "disable", "--quiet", "--no-reload", UNIT]);
    await writer.remove(UNIT_FILE);
    await writer.run(["systemctl", "daemon-reload"]);
  });
}

const must = orFail(
  (command, likely) =>
    new UserError("E_COPY_FAILED", `${command} failed`, {
      likely,
      fix: `on the guest's host: systemctl status ${UNIT}; then the same command again`,
    }),
);
