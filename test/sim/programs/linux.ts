import { textOf } from "../../../src/host/bytes.ts";
import { passesFirewall } from "../firewall.ts";
import { NotSimulated } from "../transport.ts";
import { type Call, Exit, type Program, type SimNode } from "../world.ts";
import { endpointsOf } from "./host-networks.ts";
import { isLocked } from "./replication.ts";
import { routesOf } from "./routes.ts";

/* The ordinary programs of a node, and tailmox's small scripts. */

const operands = (args: readonly string[]) => args.filter((arg) => !arg.startsWith("-"));

function readOrFail(node: SimNode, path: string): string {
  const text = node.read(path);
  if (text === undefined) throw new Exit(`${path}: No such file or directory`);
  return text;
}

/** The texts of a file, or of all files in a directory, by what follows its path. */
function treeOf(node: SimNode, root: string): [suffix: string, text: string][] {
  return [root, ...node.find(root)].flatMap((path): [string, string][] => {
    const text = node.read(path);
    return text === undefined ? [] : [[path.slice(root.length), text]];
  });
}

/** Returns the paths of the originals. */
function copyTree(node: SimNode, from: string, to: string): string[] {
  const tree = treeOf(node, from);
  if (tree.length === 0) throw new Exit(`${from}: No such file or directory`);
  for (const [suffix, text] of tree) node.write(to + suffix, text);
  return tree.map(([suffix]) => from + suffix);
}

/** Prints nothing, whatever `action` returns. */
const silent =
  (action?: (call: Call) => unknown): Program =>
  async (call) => {
    await action?.(call);
    return "";
  };

function grep({ node, args }: Call): string {
  const flags = args.filter((arg) => /^-\w/.test(arg)).join("");
  const [pattern = "", ...paths] = operands(args);
  const expression = new RegExp(pattern.replaceAll("[:alnum:]", "a-zA-Z0-9"), "g");
  const suffix = args.find((arg) => arg.startsWith("--include=*"))?.slice("--include=*".length) ?? "";
  const files = flags.includes("r")
    ? paths.flatMap((path) => node.find(path)).filter((path) => path.endsWith(suffix))
    : paths;
  const found = files.flatMap((path) =>
    (node.read(path) ?? "")
      .split("\n")
      .filter((line, index, all) => line !== "" || index < all.length - 1)
      .flatMap((line) => {
        const matches = line.match(expression) ?? [];
        const shown = flags.includes("o") ? matches : matches.length > 0 ? [line] : [];
        return shown.map(
          (text) => `${flags.includes("r") && !flags.includes("h") ? `${path}:` : ""}${text}\n`,
        );
      }),
  );
  if (found.length === 0) throw new Exit("");
  return found.join("");
}

/** Runs each probe. One that is not simulated counts as a program that is not installed. */
async function gather({ world, exec, args: [mark, ...args] }: Call): Promise<string> {
  const answers: Promise<string>[] = [];
  for (let at = 0; at < args.length; at += 3 + Number(args[at + 2])) {
    const name = args[at];
    answers.push(
      exec(args.slice(at + 3, at + 3 + Number(args[at + 2]))).then(
        (stdout) => `${mark} ${name} 0\n${stdout}\n`,
        (error: unknown) => {
          if (error instanceof Exit && error.status === 127) return "";
          if (error instanceof Exit) return `${mark} ${name} ${error.status}\n${error.stdout}\n`;
          if (error instanceof NotSimulated) return "";
          throw error;
        },
      ),
    );
  }
  return `${mark} ${world.clock.now()}\n${(await Promise.all(answers)).join("")}`;
}

function changePve({ node, input, args: [root, goesOn] }: Call): string {
  const decode = (hex = "") => (hex === "-" ? undefined : textOf(Buffer.from(hex.slice(1), "hex")));
  let failures = "";
  for (const group of input.slice(input.indexOf("\n") + 1).split("\n\n")) {
    for (const [name = "", , before, after, moved] of group
      .split("\n")
      .filter(Boolean)
      .map((line) => line.split(" "))) {
      const path = decodeURIComponent(name);
      const from = moved && `${root}/${decode(moved)}`;
      const current = node.read(from ?? `${root}/${path}`);
      if (current === decode(after)) continue;
      if (current !== decode(before)) failures += `${path}: CHANGED\n`;
      else if (!node.canWrite) failures += `${path}: Permission denied\n`;
      else {
        if (from) {
          node.world.log.push(`${node.name}: move ${from}`);
          node.write(from, undefined);
        }
        node.world.log.push(`${node.name}: ${after === "-" ? "remove" : "write"} ${root}/${path}`);
        node.write(`${root}/${path}`, decode(after));
      }
    }
    if (failures && !goesOn) break;
  }
  if (failures) throw new Exit("", 1, failures);
  return "";
}

/** It waits 15 s for a file's lock, and has pmxcfs remove one that is stale. Its own locks take no time. */
function changeUnlessLocked(call: Call): string | Promise<string> {
  const { world, node, input, sleep } = call;
  const files = input.split("\n").map((line) => line.split(" "));
  const locks = files.map(([name, lock]) => ({ name, path: `/etc/pve/priv/lock/${lock}` }));
  const held = locks.find(({ path }) => node.db.directories.has(path));
  const wait = async ({ name, path }: (typeof locks)[number]) => {
    for (let left = 15; node.db.directories.has(path); left--) {
      if (left === 0) throw new Exit("", 1, `${name}: LOCKED\n`);
      expireLock(world, node, path);
      await sleep(1_000);
    }
    return changePve(call);
  };
  return held ? wait(held) : changePve(call);
}

function expireLock(world: Call["world"], { db }: SimNode, path: string): void {
  if (world.clock.trueNow() - (db.directories.get(path) ?? 0) > STALE_LOCK_MS) db.directories.delete(path);
}

/** Waits for the lock of a guest's replication runs and migrations. */
async function waitForLock({ node, sleep }: Call, path: string, seconds: number): Promise<string> {
  for (let waited = 0; isLocked(node, path.split("-").at(-1) ?? ""); waited++) {
    if (waited >= seconds) throw new Exit("");
    await sleep(1_000);
  }
  return "";
}

function isReachable({ world, node }: Call, port: number | "ping", address = ""): boolean {
  const other = world.nodeAt(address);
  return other !== undefined && node.reaches(other) && passesFirewall(node, other, port);
}

/** The control server goes on listing a failed device as online for some minutes. */
export const listing = (): { isStale: boolean; lastSeenMs?: number } => ({ isStale: false });

/** From this island on, a node does not reach the control server either. On the others, it only misses some nodes. */
export const OFFLINE_ISLAND = 10;

/** What the control server calls a node, and the hostname that the node has reported to it, if a test sets them. */
export const deviceNames = (): { name?: string; hostname?: string } => ({});

function tailscaleStatus({ world, node }: Call): string {
  const device = (one: SimNode) => ({
    ID: one.name,
    DNSName: `${one.remember(deviceNames).name ?? one.name}.example.ts.net.`,
    HostName: one.remember(deviceNames).hostname,
    TailscaleIPs: [one.address, `fd7a:115c:a1e0::${one.address.split(".")[3]}`],
    Tags: ["tag:tailmox"],
    Online: node.reaches(one) || one.remember(listing).isStale,
    LastSeen: new Date(one.remember(listing).lastSeenMs ?? "0001-01-01T00:00:00Z").toISOString(),
    PrimaryRoutes: routesOf(world).primaryRoutesOf(one),
    CurAddr: `${one.lanAddress}:41641`,
  });
  const peers = world.nodes.filter((one) => one !== node).map((one) => [one.name, device(one)]);
  return JSON.stringify({
    Version: "1.102.3",
    TUN: true,
    BackendState: "Running",
    Self: { ...device(node), Online: node.island < OFFLINE_ISLAND, Addrs: endpointsOf(node) },
    Peer: Object.fromEntries(peers),
  });
}

/** pmxcfs frees a lock directory whose holder has been silent for this long. */
const STALE_LOCK_MS = 120_000;

export const programs: Record<string, Program> = {
  true: silent(),
  journalctl: silent(),
  /** The LAN fallback runs, but never switches. */
  "house.sh": () => new Promise(() => undefined),
  "flush-volumes.sh": silent(),
  "unmount-saved.sh": silent(),
  sleep: silent(({ sleep, args }) => sleep(1_000 * Number(args[0]))),
  sync: silent(({ node }) => node.sync()),
  cat: ({ node, args }) =>
    operands(args)
      .map((path) => readOrFail(node, path))
      .join(""),
  sha256sum: ({ node, args }) =>
    operands(args)
      .map((path) => `${Bun.hash(readOrFail(node, path))}  ${path}\n`)
      .join(""),
  grep,
  dd: silent(({ node, input, args }) => node.write(args[0]?.slice("of=".length) ?? "", input)),
  cp: silent(({ node, args }) => copyTree(node, args.at(-2) ?? "", args.at(-1) ?? "")),
  mv: silent(({ node, args }) => {
    const [from = "", to = ""] = operands(args);
    for (const path of copyTree(node, from, to)) node.write(path, undefined);
  }),
  install: silent(({ node, args }) => {
    const text = args.includes("-d") ? undefined : node.read(args.at(-2) ?? "");
    if (text !== undefined) node.write(args.at(-1) ?? "", text);
  }),
  diff: silent(({ node, args }) => {
    const [one = [], other = []] = operands(args).map((path) => treeOf(node, path));
    if (one.length === 0 || !Bun.deepEquals(new Map(one), new Map(other))) throw new Exit("");
  }),
  rm: silent(({ node, args }) => {
    for (const path of operands(args).flatMap((one) => [one, ...node.find(one)]))
      if (node.read(path) !== undefined) node.write(path, undefined);
  }),
  mkdir: silent(({ world, node, args }) => {
    const path = args.at(-1) ?? "";
    if (path.startsWith("/mnt/")) node.trees.edit(path, (editor, rest) => editor.makeDirectory(rest));
    if (!path.startsWith("/etc/pve/") || args.includes("-p")) return;
    if (node.db.directories.has(path))
      throw new Exit(`mkdir: cannot create directory '${path}': File exists`);
    node.touchDatabase(path);
    node.db.directories.set(path, world.clock.trueNow());
  }),
  rmdir: silent(({ node, args }) => {
    for (const path of operands(args).filter((one) => node.db.directories.has(one))) {
      node.touchDatabase(path);
      node.db.directories.delete(path);
    }
  }),
  touch: silent(({ world, node, args }) => {
    const path = args.at(-1) ?? "";
    if (path.startsWith("/etc/pve/")) node.touchDatabase(path);
    if (args.includes("@0")) expireLock(world, node, path);
  }),
  stat: ({ node, args }) => (args.includes("--format=%a") ? `${node.isQuorate ? 755 : 555}\n` : undefined),
  flock: (call) => waitForLock(call, call.args[0] ?? "", Number.POSITIVE_INFINITY),
  uname: ({ node, args: [flag] }) =>
    ({ "-n": `${node.name}\n`, "-m": "x86_64\n", "-r": "6.17.2-1-pve\n" })[flag ?? ""],
  pveversion: () => "pve-manager/9.2.11/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
  "dpkg-query": ({ args }) =>
    operands(args)
      .map((name) => `${name}\t${{ corosync: "3.1.9", tailscale: "1.102.3" }[name] ?? "9.2.11"}\n`)
      .join(""),
  tailscale(call) {
    if (call.args[0] === "status") return tailscaleStatus(call);
    return { version: "1.102.3\n", "debug control-knobs": "{}\n", "serve status --json": "{}\n" }[
      call.args.join(" ")
    ];
  },
  async ping(call) {
    const address = call.args.at(-1);
    const count = Number(call.args[call.args.indexOf("-c") + 1]);
    await call.sleep(1_000);
    if (!isReachable(call, "ping", address))
      throw new Exit("", 1, `${count} packets transmitted, 0 received\n`);
    const other = call.world.nodeAt(address ?? "");
    const ms =
      other && other.lanAddress === address && other.site.id === call.node.site.id ? "0.300" : "20.0";
    const replies = Array.from(
      { length: count },
      (_, index) => `64 bytes from ${address}: icmp_seq=${index + 1} ttl=64 time=${ms} ms\n`,
    );
    return `${replies.join("")}${count} packets transmitted, ${count} received\n`;
  },
  /** Only the test of a login from one node to another. */
  ssh(call) {
    if (!call.args.at(-1)?.endsWith("true")) return undefined;
    if (isReachable(call, 22, call.args.find((arg) => arg.startsWith("root@"))?.slice("root@".length)))
      return "";
    throw new Exit("ssh: connect to host port 22: Connection timed out", 255);
  },
  "ssh-keyscan": (call) =>
    isReachable(call, 22, call.args.at(-1)) ? `${call.args.at(-1)} ssh-ed25519 AAAA\n` : "",
  "try-ports.pl": (call) =>
    call.args
      .slice(2)
      .map((port) => `${port} ${isReachable(call, Number(port), call.args[1]) ? "open" : "silent"}\n`)
      .join(""),
  "gather.pl": gather,
  "change-pve.pl": changeUnlessLocked,
  /** The scripts of one line, which have no file. */
  sh(call) {
    const [, script = "", , ...args] = call.args;
    if (script.includes("exec flock -n -E 75")) {
      if (isLocked(call.node, args[0]?.split("-").at(-1) ?? "")) throw new Exit("", 75);
      return call.exec(args.slice(1));
    }
    if (script.includes("flock -w")) return waitForLock(call, args[0] ?? "", Number(args[1]));
    // A simulated stream leaves no process behind.
    return script.includes("pidwait") ? "" : undefined;
  },
};
