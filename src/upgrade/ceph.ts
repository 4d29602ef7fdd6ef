import { z } from "zod";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { parseJson } from "../host/json.ts";
import { poll } from "../host/run.ts";

const KINDS = ["osd", "mon", "mds"] as const;

/** Waits until Ceph says that all its daemons on this node can be stopped. Throws E_UPGRADE_REFUSED. */
export async function untilCephAgrees(
  host: Reader,
  waitMs: number,
  onProgress: (message: string) => void,
): Promise<void> {
  let objection: string | undefined;
  await poll(waitMs, 10_000, async () => {
    if (objection !== undefined) assertNotStopped();
    objection = await cephObjection(host);
    if (objection === undefined) return true;
    onProgress(`waiting for Ceph: ${objection}`);
    return undefined;
  });
  if (objection === undefined) return;
  throw new UserError("E_UPGRADE_REFUSED", `Ceph does not allow ${host.name} to be stopped`, {
    likely: objection,
    fix: "ceph health detail shows what is down or recovering; when Ceph has recovered: tailmox upgrade",
  });
}

/** Why the node cannot be stopped now, or undefined if it can or has no Ceph daemon. A missing answer is an objection. */
export async function cephObjection(host: Reader): Promise<string | undefined> {
  if ((await host.text(CONF)) === undefined) return undefined;
  const folders = await Promise.all(KINDS.map((kind) => host.list(`/var/lib/ceph/${kind}`)));
  if (folders.flat().length === 0) return undefined;
  // The folders of destroyed OSDs stay behind, so Ceph is asked which daemons are here.
  const listed = await host.run(["ceph", "node", "ls", "--format", "json", ...FLAGS], { timeoutMs: CEPH_MS });
  const daemons = daemonsJson.safeParse(parseJson(listed.stdout)).data;
  if (!daemons) return `Ceph does not respond: ${lastLines(listed.stderr, 1) || "it gave no reason"}`;
  const objections = await Promise.all(
    KINDS.map(async (kind) => {
      const here = Object.entries(daemons[kind]).filter(([name]) => name.split(".")[0] === host.name);
      const ids = here.flatMap(([, names]) => names);
      if (ids.length === 0) return undefined;
      const argv = ["ceph", kind, "ok-to-stop", ...ids, ...FLAGS] as const;
      const { exitCode, stderr } = await host.run(argv, { timeoutMs: CEPH_MS });
      if (exitCode === 0) return undefined;
      return `${kind} ${ids.join(", ")}: ${lastLines(stderr, 1) || "Ceph gave no reason"}`;
    }),
  );
  return objections.find((objection) => objection !== undefined);
}

const CONF = "/etc/pve/ceph.conf";
const FLAGS = ["--conf", CONF, "--connect-timeout", "20"] as const;
const CEPH_MS = 60_000;

const byHost = z.record(z.string(), z.array(z.coerce.string().regex(/^\w[\w.-]*$/)));
const daemonsJson = z.object({ mon: byHost, osd: byHost.default({}), mds: byHost.default({}) });
