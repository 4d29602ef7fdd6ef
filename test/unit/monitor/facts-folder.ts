import { afterEach, beforeEach } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { startMonitor } from "../../../src/monitor/monitor.ts";
import type { Message } from "../../../src/monitor/notify.ts";
import { DISMISSALS } from "../../../src/monitor/reader.ts";
import { confOf } from "../health/cluster-of.ts";

let folder: string;

/** Gives each test of the calling file an empty folder, which `write` fills and the monitor of `start` reads. */
export function useFactsFolder(): void {
  beforeEach(async () => {
    folder = await mkdtemp(join(tmpdir(), "tailmox-monitor-"));
    await mkdir(join(folder, "facts"));
  });
  afterEach(() => rm(folder, { recursive: true }));
}

/** As the reader leaves it: a mark with its round, the clock, and each answer behind its name and exit status. */
export async function write(
  part: keyof typeof ROUNDS,
  answers: Readonly<Record<string, string>>,
  clockMs = Date.now(),
): Promise<void> {
  const mark = `${ROUNDS[part]}-mark`;
  const lines = Object.entries(answers).map(([name, text]) => `${mark} ${name} 0\n${text}\n`);
  await writeFile(join(folder, "facts", part), `${mark} ${clockMs}\n${lines.join("")}`);
}

/** As `tailmox doctor --dismiss` leaves it. */
export function writeDismissals(text: string): Promise<void> {
  return writeFile(join(folder, "facts", DISMISSALS), text);
}

const ROUNDS = { seldom: 20, often: 22, now: 23 } as const;

export const quorum = (ids: readonly number[]) => `Quorum information
------------------
Nodes:            ${ids.length}
Ring ID:          1.5
Quorate:          ${ids.length > 1 ? "Yes" : "No"}

Votequorum information
----------------------
Expected votes:   3
Total votes:      ${ids.length}
Quorum:           2

Membership information
----------------------
    Nodeid      Votes Name
${ids.map((id) => `0x${id.toString(16).padStart(8, "0")}          1 100.64.0.${id}`).join("\n")}
`;

const echoes = (ms: number) =>
  [1, 2, 3, 4, 5, 6]
    .map((seq) => `64 bytes from 100.64.0.2: icmp_seq=${seq} ttl=64 time=${ms} ms`)
    .join("\n");

export async function writeAll(ids: readonly number[]): Promise<void> {
  await write("now", {
    conf: confOf(5),
    quorum: quorum(ids),
    "echo-100.64.0.2": echoes(20),
    "echo-100.64.0.3": echoes(90),
  });
  const Self = { Online: true, DNSName: "pve1.tail1234.ts.net.", TailscaleIPs: ["100.64.0.1"] };
  const Peer = Object.fromEntries([2, 3].map((id) => [id, { TailscaleIPs: [`100.64.0.${id}`] }]));
  const tailnet = JSON.stringify({ Version: "1.90.1", BackendState: "Running", TUN: true, Self, Peer });
  await write("often", { masterConf: confOf(5), tailnet });
  await write("seldom", {
    packages: "pve-manager\t9.2.11\n",
    guestConfigs: "/etc/pve/nodes/pve1/qemu-server/100.conf\n>scsi0: local:100/vm-100-disk-0.raw\n",
    guests: "guest 100 web\nbackup 100 1000 ok vzdump|/mnt/pve/nas/dump/vzdump-qemu-100.vma.zst\n",
  });
}

export function start(channel: { send(message: Message): Promise<void> } = { send: async () => undefined }) {
  return startMonitor({
    node: "pve1",
    factsDir: join(folder, "facts"),
    database: join(folder, "history.sqlite"),
    afterS: 0.05,
    channels: [{ name: "test", ...channel }],
    heartbeat: "",
    onLoopback: false,
  });
}
