import { Database as Sqlite } from "bun:sqlite";
import { basename, dirname } from "node:path/posix";
import { bytesOf, textOf } from "../../../src/host/bytes.ts";
import { Database } from "../database.ts";
import { Exit, type Program } from "../world.ts";

/* sqlite3 on a copy of the database behind /etc/pve. The real SQLite runs the statements (docs/dev/facts/proxmox.md#cluster-file-system). */

const [DIRECTORY, FILE] = [4, 8];

function load({ version, files }: Database): Sqlite {
  const sqlite = new Sqlite();
  sqlite.run("create table tree (inode integer primary key, parent, version, type, name, data)");
  const insert = sqlite.query("insert into tree values (?, ?, ?, ?, ?, ?)");
  insert.run(0, 0, version, FILE, "__version__", null);
  const inodes = new Map([["/etc/pve", 0]]);
  const add = (path: string, text?: string): number => {
    const parent = inodes.get(dirname(path)) ?? add(dirname(path));
    const inode = inodes.size;
    inodes.set(path, inode);
    const [type, data] = text === undefined ? [DIRECTORY, null] : [FILE, bytesOf(text)];
    insert.run(inode, parent, 1, type, basename(path), data);
    return inode;
  };
  for (const [path, text] of files) add(path, text);
  return sqlite;
}

const FILES = `with recursive p(inode, path) as (
  select 0, '/etc/pve' union all
  select t.inode, p.path || '/' || t.name from tree t join p on t.parent = p.inode where t.inode <> 0
) select path, data from p join tree using (inode) where type = ${FILE} and inode <> 0`;

export const programs: Record<string, Program> = {
  sqlite3({ node, args, input }) {
    const [path = "", script = input] = args.filter((arg) => !arg.startsWith("-"));
    const image = node.read(path);
    if (image === undefined) throw new Exit("Error: no such table: tree");
    const db = Database.fromImage(image);
    using sqlite = load(db);
    const statements = script.split(";").filter((statement) => statement.trim() !== "");
    const rows = statements.flatMap((statement) => sqlite.query<object, []>(statement).all());
    const files = sqlite.query<{ path: string; data: Uint8Array | null }, []>(FILES).all();
    db.files = new Map(files.map(({ path, data }) => [path, textOf(data ?? new Uint8Array())]));
    node.write(path, db.image);
    if (args.includes("-json")) return JSON.stringify(rows);
    return rows.map((row) => `${Object.values(row).join("|")}\n`).join("");
  },
};
