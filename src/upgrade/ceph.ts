import { z } from "zod";
import { UserError } from "../errors.ts";
import { counted, lastLines } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { parseJson } from "../host/json.ts";
import { poll } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";

const KINDS = ["osd", "mon", "mds"] as const;

/** Waits until Ceph says that all its daemons on this node can be stopped. Throws E_UPGRADE_REFUSED. */
export async function untilCephAgrees(
  host: Reader,
  waitMs: number,
  onProgress: (message: string) => void,
): Promise<void> {
  let objection: Objection | undefined;
  await poll(waitMs, 10_000, async () => {
    if (objection !== undefined) assertNotStopped();
    objection = await cephObjection(host);
    if (objection === undefined || objection.isPermanent) return true;
    onProgress(`waiting for Ceph: ${objection.why}`);
    return undefined;
  });
  if (objection !== undefined) throw refusal(host, objection);
}

/** Returns what the node would have to wait for. Throws E_UPGRADE_REFUSED if Ceph lacks a daemon to take over. */
export async function planCephWait(host: Reader): Promise<string | undefined> {
  const objection = await cephObjection(host);
  if (objection?.fix !== undefined) throw refusal(host, objection);
  return objection?.why;
}

interface Objection {
  readonly why: string;
  /** How to provide the daemon that is missing. */
  readonly fix?: string;
  /** The daemon does not exist. One that does may still be starting after the previous node's reboot. */
  readonly isPermanent?: true;
}

function refusal({ name }: Reader, { why, fix }: Objection): UserError {
  return new UserError("E_UPGRADE_REFUSED", `Ceph does not allow ${name} to be stopped`, {
    likely: why,
    fix:
      fix ?? "ceph health detail shows what is down or recovering; when Ceph has recovered: tailmox upgrade",
  });
}

/** Why the node cannot be stopped now, or undefined if it can or has no Ceph daemon. A missing answer is an objection. */
async function cephObjection(host: Reader): Promise<Objection | undefined> {
  const conf = await host.text(CONF);
  if (conf === undefined) return undefined;
  const folders = await Promise.all(KINDS.map((kind) => host.list(`/var/lib/ceph/${kind}`)));
  if (folders.flat().length === 0) return undefined;
  // The folders of destroyed OSDs stay behind, so Ceph is asked which daemons are here.
  const listed = await host.run(["ceph", "node", "ls", "--format", "json", ...FLAGS], { timeoutMs: CEPH_MS });
  const daemons = daemonsJson.safeParse(parseJson(listed.stdout)).data;
  if (!daemons)
    return { why: `Ceph does not respond: ${lastLines(listed.stderr, 1) || "it gave no reason"}` };
  const objections = await Promise.all(
    KINDS.map(async (kind): Promise<Objection | undefined> => {
      const here = Object.entries(daemons[kind]).filter(([name]) => name.split(".")[0] === host.name);
      const ids = here.flatMap(([, names]) => names);
      if (ids.length === 0) return undefined;
      const argv = ["ceph", kind, "ok-to-stop", ...ids, ...FLAGS] as const;
      const { exitCode, stderr } = await host.run(argv, { timeoutMs: CEPH_MS });
      if (exitCode === 0) return undefined;
      // Ceph misspells this reason (docs/dev/facts/hosts.md#ceph).
      if (/insuffici?ent standby/.test(stderr))
        return noStandby(host, conf, Object.values(daemons.mds).flat());
      const tooFew = /not enough monitors/.test(stderr) ? await tooFewMonitors(host, ids) : undefined;
      return tooFew ?? { why: `${kind} ${ids.join(", ")}: ${lastLines(stderr, 1) || "Ceph gave no reason"}` };
    }),
  );
  return objections.find((one) => one?.fix !== undefined) ?? objections.find((one) => one !== undefined);
}

/** Ceph forgets an MDS that has stopped, so only ceph.conf shows whether there is one to start. */
function noStandby({ name }: Reader, conf: string, running: readonly string[]): Objection {
  const why = `CephFS would be unavailable, because no standby MDS on another node can take over from ${name}`;
  const starts = [...conf.matchAll(unix(/^\s*\[mds\.([\w.-]+)\][^[]*?^\s*host\s*=\s*([\w-]+)/gm))]
    .filter(([, id = "", node]) => node !== name && !running.includes(id))
    .map(([, id, node]) => `on ${node}: systemctl restart ceph-mds@${id}`);
  if (starts.length > 0) return { why, fix: `${starts.join("; ")}. Then run tailmox upgrade` };
  const fix =
    "on another node, with a name that no MDS has yet: pveceph mds create --name NAME. Then run tailmox upgrade";
  return { why, fix, isPermanent: true };
}

/** Objects if the monitors of the other nodes have no quorum even when all of them run. */
async function tooFewMonitors(host: Reader, own: readonly string[]): Promise<Objection | undefined> {
  const { stdout } = await host.run(["ceph", "mon", "dump", "--format", "json", ...FLAGS], {
    timeoutMs: CEPH_MS,
  });
  const all = monitorsJson.safeParse(parseJson(stdout)).data?.mons;
  if (!all) return undefined;
  const others = all.filter(({ name }) => !own.includes(name)).length;
  if (others > all.length / 2) return undefined;
  return {
    why: `Ceph would lose its quorum, because ${others} of its ${counted(all.length, "monitor")} would remain`,
    fix:
      "give three nodes a monitor each with pveceph mon create, then run tailmox upgrade. With fewer nodes, " +
      `shut down all guests that use Ceph, and update and reboot ${host.name} manually`,
    isPermanent: true,
  };
}

const CONF = "/etc/pve/ceph.conf";
const FLAGS = ["--conf", CONF, "--connect-timeout", "20"] as const;
const CEPH_MS = 60_000;

const byHost = z.record(z.string(), z.array(z.coerce.string().regex(/^\w[\w.-]*$/)));
const daemonsJson = z.object({ mon: byHost, osd: byHost.default({}), mds: byHost.default({}) });
const monitorsJson = z.object({ mons: z.array(z.object({ name: z.string() })) });
