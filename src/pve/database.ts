import { z } from "zod";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { line, parseJson } from "../host/json.ts";
import { ASK_DATABASE, LOST_LOG } from "../host/pve-database.ts";

/** The contents of a node's /etc/pve, as its pmxcfs database has them. */
export interface PveDatabase {
  /** It grows with each change. When two partitions meet, the database with the higher version wins. */
  readonly version: number;
  /** In seconds since 1970. Of two databases with the same version, the newer one wins. */
  readonly mtime: number;
  readonly entries: ReadonlyMap<string, PveEntry>;
}

export type PveEntry = z.output<typeof row>;

/** The `type` of a regular file. */
export const FILE = 8;

/** Reads a node's database, whether or not pmxcfs is running. Throws E_COMMAND_FAILED. */
export async function readDatabase(reader: Reader): Promise<PveDatabase> {
  const { exitCode, stdout, stderr } = await reader.run([...ASK_DATABASE, ROWS], { timeoutMs: 30_000 });
  const rows = z.array(row).safeParse(parseJson(stdout)).data;
  const root = rows?.find(({ path }) => path === "");
  if (!rows || !root) {
    throw new UserError("E_COMMAND_FAILED", `could not read the /etc/pve database on ${reader.name}`, {
      likely: lastLines(stderr, 3) || "sqlite3 is not installed on that node, or the file is damaged",
      fix:
        exitCode === LOST_LOG
          ? "run tailmox doctor --fix (guests keep running), then run the same command again"
          : `on ${reader.name}, save what is still readable with cp -r /etc/pve /root/etc-pve, then check journalctl -u pve-cluster`,
    });
  }
  const entries = rows.filter((entry) => entry !== root).map((entry) => [entry.path, entry] as const);
  return { version: root.version, mtime: root.mtime, entries: new Map(entries) };
}

const row = z.object({
  path: line,
  /** The database's version at the last change of this entry. */
  version: z.int(),
  /** The ID of the node that changed it last. */
  writer: z.int(),
  mtime: z.int(),
  type: z.int(),
  digest: line,
});

/** Begins a query with the table `p`, which has the path of each inode. */
export const WITH_PATHS = `with recursive p(inode, path) as (
  select inode, name from tree where parent = 0 and inode <> 0
  union all select t.inode, p.path || '/' || t.name from tree t join p on t.parent = p.inode
)`;

/** sha3 is provided by the sqlite3 program, not by the library. */
const ROWS = `${WITH_PATHS} select '' as path, version, writer, mtime, type, '' as digest from tree where inode = 0
union all select path, version, writer, mtime, type, lower(hex(sha3(coalesce(data, ''), 256)))
  from p join tree using (inode)`;
