/** The measurements of thin-speed.ts. Each end has half of this machine's cores, for tailmox and for the plain tools alike. */

import { readdirSync, readFileSync, truncateSync } from "node:fs";
import { cpus, loadavg } from "node:os";
import { runOk } from "../scripts/run-ok.ts";
import { openGate } from "../src/host/gate.ts";
import { openHost } from "../src/host/host.ts";
import { noJournal } from "../src/host/log.ts";
import { sshOptions, sshTransport } from "../src/host/ssh.ts";
import { feed, outputOf, paced } from "../src/storage-tools/pipe.ts";
import { CHUNK, FilePool } from "../test/unit/storage-tools/lvm/file-pool.ts";

const MIB = 2 ** 20;
const [FAST_MIB = 0, ROUNDS = 0] = process.argv.slice(2).map(Number);
const SLOW_MIB = 96;
const ADDRESS = "127.0.0.1";
const [type = "", key = ""] = readFileSync("/tmp/host.pub", "utf8").split(" ");
const SSH = ["ssh", ...sshOptions(ADDRESS, { type, key }), ADDRESS];
const remote = openHost(
  sshTransport({ name: "pve2", address: ADDRESS, key: { type, key } }),
  openGate(noJournal),
  noJournal,
);

/** Each prints without end. The programs repeat only far beyond zstd's window. */
const DATA = {
  programs: "while tar -c /usr/bin /usr/lib /usr/share; do :; done 2>/dev/null",
  random: "openssl enc -aes-128-ctr -pbkdf2 -k bench </dev/zero 2>/dev/null",
};
const READ = 'dd if="$1" bs=1M status=none';
const WRITE = "dd of=$2 bs=1M iflag=fullblock conv=notrunc,fsync status=none";
const PLAIN = {
  "dd | ssh": `${READ} | "\${@:3}" "${WRITE}"`,
  "dd | zstd -1 -T0 | ssh": `${READ} | zstd -1 -T0 | "\${@:3}" "zstd -d | ${WRITE}"`,
};

using source = new FilePool({ capacity: 252 });
using target = new FilePool({ capacity: 252 });
const [DISK, COPY] = [`${source.dir}/dev/pve/disk`, `${target.dir}/dev/pve/copy`];
target.write("use", "1/1000000 1/1000000");

function bash(script: string) {
  return runOk(["bash", "-ec", script, "bash", DISK, COPY, ...SSH], { timeoutMs: 1_800_000 });
}

function addFull(pool: FilePool, name: string, size: number, tags: string): void {
  const chunks = Array.from({ length: size / CHUNK }, (_, index) => index + 1);
  pool.add(name, Buffer.alloc(0), { size, chunks, tags });
  truncateSync(`${pool.dir}/dev/pve/${name}`, size);
}

async function fill(data: string, mib: number): Promise<void> {
  addFull(source, "disk", mib * MIB, "id=1");
  await bash(`${data} | head -c ${mib}M >"$1"`);
}

function limitLink(mbit: number) {
  const shape = ["tbf", "rate", `${mbit}mbit`, "burst", "256k", "latency", "50ms"];
  return runOk(["tc", "qdisc", "replace", "dev", "lo", "root", ...shape]);
}

/** The same path as `transferLv` takes, without LVM's commands. */
function copy(on: "empty" | "unknown", onChunk?: (chunk: Uint8Array) => void): Promise<void> {
  const there = (...args: string[]) => ({ ...target.end(...args), host: remote });
  const sums = on === "unknown" ? outputOf(there("sums", "pve/copy", "0")) : undefined;
  async function* stream() {
    for await (const chunk of outputOf(source.end("send", "pve/disk", "id=1", "0", on), sums)) {
      onChunk?.(chunk);
      yield chunk;
    }
  }
  return feed(there("receive", "pve/copy", "90"), paced(stream(), undefined));
}

const clearCopy = (mib: number, on = "empty") =>
  addFull(target, "copy", mib * MIB, `tmx.copy.of=id=1,tmx.copy.on=${on}`);

/** Of all processes in this namespace, including those that have ended. */
async function cpuSeconds(): Promise<number> {
  await Bun.sleep(300);
  const ticks = readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .flatMap(
      (pid) => readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ").slice(11, 15) ?? [],
    );
  return ticks.reduce((sum, one) => sum + Number(one), 0) / 100;
}

type Work = () => Promise<unknown>;

/** The contestants take turns, and each figure is the best of its rounds. */
async function race(contestants: Readonly<Record<string, Work>>, before?: () => void, after?: Work) {
  const best = new Map<string, { seconds: number; cpu: number }>();
  for (let round = 0; round < ROUNDS; round++)
    for (const [name, work] of Object.entries(contestants)) {
      before?.();
      const [cpuBefore, fromMs] = [await cpuSeconds(), performance.now()];
      await work();
      const [seconds, cpu] = [(performance.now() - fromMs) / 1000, (await cpuSeconds()) - cpuBefore];
      const old = best.get(name) ?? { seconds, cpu };
      best.set(name, { seconds: Math.min(seconds, old.seconds), cpu: Math.min(cpu, old.cpu) });
      await after?.();
    }
  for (const [name, { seconds, cpu }] of best) {
    const rate = ((FAST_MIB * MIB) / seconds / 1e6).toFixed(0);
    console.log(`  ${name.padEnd(30)}${rate.padStart(5)} MB/s${cpu.toFixed(2).padStart(8)} s of CPU time`);
  }
  return [...best.values()];
}

const assertEqual = () => bash('cmp "$1" "$2"');

async function firstSync(name: string, data: string): Promise<void> {
  console.log(`A first sync of ${FAST_MIB} MiB (${name}) at 1 Gbit/s`);
  await fill(data, FAST_MIB);
  const plain = Object.entries(PLAIN).map(([title, script]) => [title, () => bash(script)] as const);
  const contestants = { tailmox: () => copy("empty"), ...Object.fromEntries(plain) };
  const [ours, ...theirs] = await race(contestants, () => clearCopy(FAST_MIB), assertEqual);
  const share = Math.min(...theirs.map(({ seconds }) => seconds)) / (ours?.seconds ?? Number.NaN);
  console.log(`  tailmox reaches ${(100 * share).toFixed(0)} % of the best`);
}

async function comparisons(): Promise<void> {
  console.log(`Reading ${FAST_MIB} MiB on both sides`);
  clearCopy(FAST_MIB, "unknown");
  await bash('cp "$1" "$2"');
  const digests = async () => {
    const [one, other] = await Promise.all([
      source.run("digest", "pve/disk"),
      target.run("digest", "pve/copy"),
    ]);
    if (one.exitCode !== 0 || one.stdout !== other.stdout)
      throw new Error(`The digests differ. ${one.stderr}`);
  };
  const [plain, ...ours] = await race({
    "openssl sha256": () => bash('openssl sha256 "$1" & openssl sha256 "$2"; wait $!'),
    verification: digests,
    // The receiver's checkpoint of the last round would not fit a stream from the start.
    "finding a lost base": () => {
      target.write("lv/copy", String(target.read("lv/copy")).replace(/,tmx.copy.at=\d+/, ""));
      return copy("unknown");
    },
  });
  const factors = ours.map(({ cpu }) => (cpu / (plain?.cpu ?? Number.NaN)).toFixed(2));
  console.log(`  tailmox needs ${factors.join(" and ")} times the CPU time`);
}

async function slowSync(): Promise<void> {
  await limitLink(20);
  await fill(DATA.programs, SLOW_MIB);
  clearCopy(SLOW_MIB);
  const chunks: Buffer[] = [];
  await copy("empty", (chunk) => chunks.push(Buffer.from(chunk)));
  await assertEqual();
  const sent = Buffer.concat(chunks);
  await Bun.write("/tmp/sent", sent);
  const plain = Number(await bash("zstd -dc /tmp/sent | zstd -3 --single-thread | wc -c"));
  console.log(`A first sync of ${SLOW_MIB} MiB (programs) at 20 Mbit/s`);
  console.log(`  tailmox sends ${sent.length} bytes, and one zstd -3 makes ${plain} of the same stream`);
}

await limitLink(1000);
for (const [name, data] of Object.entries(DATA)) await firstSync(name, data);
await comparisons();
await slowSync();
console.log(`The load average was ${loadavg()[1]?.toFixed(1)} on ${cpus().length} cores.`);
