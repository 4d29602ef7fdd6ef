import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Argv, Writer } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { COPY_DATABASE, DATABASE } from "../../host/pve-database.ts";
import { type Failure, runOrThrow } from "../../host/run.ts";
import { FILE, WITH_PATHS } from "../../pve/database.ts";
import type { Leaving } from "../../state/records/leave.ts";
import { readRootKey } from "../steps/authorize.ts";
import { isClusterRecord, ownPart, READ_FILES } from "./own-part.ts";

/** The database for the standalone host is prepared here, and then renamed into place. */
export const OWN_DATABASE = `${DATABASE}.own`;

/**
 * Creates OWN_DATABASE from the present database while pmxcfs is stopped, leaving out everything that belongs to the
 * cluster or to other nodes. /etc/pve is thus never empty while guests and the firewall depend on it, and a single
 * rename makes the whole change. Returns false if the present database is already standalone. Throws E_LEAVE. The
 * format is in docs/dev/facts/proxmox.md#cluster-file-system.
 */
export async function makeOwnDatabase(
  writer: Writer,
  { node, rootKeys, heldBack }: Pick<Leaving, "node" | "rootKeys" | "heldBack">,
): Promise<boolean> {
  await run(writer, [...COPY_DATABASE, OWN_DATABASE]);
  const rows = await readRows(writer);
  const files = rows.filter(({ type }) => type === FILE);
  if (!files.some(({ path }) => path === "corosync.conf")) return false;
  // A host that was cloned from another node keeps the key that both have.
  const own = await readRootKey(writer);
  const theirs = rootKeys.filter((key) => key !== own);
  const { drop, change } = ownPart(files, node, theirs, heldBack);
  const gone = rows.filter(
    ({ path, type }) => drop.has(path) || (type !== FILE && isDroppedDirectory(path, node)),
  );
  const texts = files.flatMap(({ inode, path }) => {
    const text = change.get(path);
    return text === undefined || drop.has(path) ? [] : [[inode, text] as const];
  });
  const script = [
    "begin;",
    `delete from tree where inode in (${gone.map(({ inode }) => inode).join(",")});`,
    ...texts.map(
      ([inode, text]) =>
        `update tree set data=x'${Buffer.from(text, "latin1").toString("hex")}' where inode=${inode};`,
    ),
    "commit;",
  ].join("\n");
  const failure: Failure = (_, likely) => failed("writing the database", likely);
  await runOrThrow(writer, ["sqlite3", "-bail", OWN_DATABASE], failure, { timeoutMs: 60_000, input: script });
  await assertWhole(writer, files.length - drop.size);
  await run(writer, ["sync", OWN_DATABASE]);
  return true;
}

/** The directories of other nodes, and those whose files are all dropped. */
function isDroppedDirectory(path: string, node: string): boolean {
  const [, host] = /^nodes\/([^/]+)/.exec(path) ?? [];
  return (
    (host !== undefined && host !== node) || /^(?:ha|priv\/lock)(?:\/|$)/.test(path) || isClusterRecord(path)
  );
}

const row = z.object({
  inode: z.int().positive(),
  type: z.int(),
  path: z.string(),
  /** Each character is one byte, which preserves text in any encoding. */
  text: z
    .string()
    .transform((hex) => Buffer.from(hex, "hex").toString("latin1"))
    .nullable(),
});

async function readRows(writer: Writer): Promise<z.infer<typeof row>[]> {
  const { stdout } = await run(writer, ["sqlite3", "-json", OWN_DATABASE, ROWS]);
  const rows = z.array(row).safeParse(parseJson(stdout));
  if (!rows.success) throw failed("reading the database", "tailmox does not recognize its format");
  return rows.data;
}

const ROWS = `${WITH_PATHS} select inode, type, path, case when path in (${READ_FILES.map((path) => `'${path}'`).join(", ")})
  or path glob 'nodes/*/*/*.conf' then hex(data) end as text from p join tree using (inode)`;

/** pmxcfs refuses a database with an entry whose directory is missing. */
async function assertWhole(writer: Writer, wanted: number): Promise<void> {
  const orphans = "select count(*) from tree where parent <> 0 and parent not in (select inode from tree)";
  const { stdout } = await run(writer, [
    "sqlite3",
    OWN_DATABASE,
    `pragma integrity_check; ${orphans}; select count(*) from tree where type = ${FILE} and inode <> 0`,
  ]);
  if (stdout.trim() !== `ok\n0\n${wanted}`) throw failed("checking the new database", stdout);
}

function run(writer: Writer, argv: Argv) {
  return runOrThrow(writer, argv, failed, { timeoutMs: 60_000 });
}

function failed(what: string, likely: string): UserError {
  return new UserError("E_LEAVE", `could not extract this node's part of /etc/pve (${what})`, {
    likely: likely.trim() || "no error message was printed",
    fix: "on this node, check the free space with df -h /var/lib, then run tailmox leave again",
  });
}
