import { bytesOf } from "../../../src/host/bytes.ts";
import { PERIODS, PERIODS_SCRIPT } from "../../../src/quorum/splits/periods.ts";
import { Exit, type Program, type SimNode } from "../world.ts";

/* What src/quorum/splits/periods.pl does, step for step. The script itself is tested in test/unit/pve/split. */

const MARK = "/etc/pve/priv/tailmox-period-";
const VOLATILE = /\/priv\/lock\/|lrm_status|\/ha\/(?:manager_status|crm_commands)/;

type Files = readonly (readonly [path: string, text: string])[];

const lastRound = () => ({
  open: undefined as string | undefined,
  online: [] as readonly SimNode[],
  files: [] as Files,
  hasLost: false,
  isRestarted: true,
  /** Another round would change nothing, unless the files, the nodes or the quorum do. */
  idleWithQuorum: undefined as boolean | undefined,
});

const copies = new WeakMap<Files, string>();

function format(online: readonly SimNode[], files: Files): string {
  const line = ([path, text]: Files[number]) =>
    `${Buffer.from(bytesOf(text)).toString("hex")} ${path.slice("/etc/pve/".length)}\n`;
  if (!copies.has(files)) copies.set(files, files.map(line).sort().join(""));
  return `nodes ${online.map(({ name }) => name).join(" ")}\n${copies.get(files)}`;
}

const withoutMarks = (copy = "") => copy.replace(/^(?:nodes | priv\/tailmox-period-).*\n/gm, "");
const marksIn = (files: Files) =>
  files.flatMap(([path, text]) => (text === "" && path.startsWith(MARK) ? path.slice(MARK.length) : []));
const guestsIn = (files: Files) => files.flatMap(([path]) => (/\/\d+\.conf$/.test(path) ? path : [])).join();
const filesOf = ({ db }: SimNode): Files =>
  db.derive("period files", () => [...db.files].filter(([path]) => !VOLATILE.test(path)));

export function hasLostPeriod(node: SimNode): boolean {
  return node.remember(lastRound).hasLost;
}

/** One run of the script. Returns false where that exits with 75. */
export function keepPeriods(node: SimNode): boolean {
  const last = node.remember(lastRound);
  if (!node.isMounted) Object.assign(last, { isRestarted: true, idleWithQuorum: undefined });
  if (!node.isMounted || !node.files.has(PERIODS_SCRIPT)) return false;
  const { ring: online, isQuorate, name } = node;
  const files = filesOf(node);
  if (last.files === files && last.online === online && last.idleWithQuorum === isQuorate) return true;
  const copy = (id: string, end: string) => node.files.get(`${PERIODS}/${id}.${end}`);
  const periods = () => node.list(PERIODS).flatMap((one) => /^(.+)\.base$/.exec(one)?.[1] ?? []);
  const forget = (id: string) =>
    ["last", "met", "ask", "base"].map((end) => node.files.delete(`${PERIODS}/${id}.${end}`));
  const marks = marksIn(files);
  const lists = files.flatMap(([path, text]) =>
    text !== "" && path.startsWith(MARK) ? path.slice(MARK.length) : [],
  );
  if (node.isStandalone) {
    for (const path of node.find(PERIODS)) node.files.delete(path);
    for (const id of node.canWrite ? [...marks, ...lists] : []) node.write(MARK + id, undefined);
    Object.assign(last, lastRound());
    return true;
  }
  const isComplete =
    isQuorate && node.db.nodeNames.every((one) => online.some((other) => other.name === one));
  const hasGrown = online.some((one) => !last.online.includes(one));
  const hasShrunk = last.online.some((one) => !online.includes(one));
  const isReplaced =
    hasGrown || marksIn(last.files).some((id) => id.startsWith(`${name}_`) && !marks.includes(id));
  const ended = () => node.read(`${MARK}${name}_ended`) ?? "";
  for (const id of periods()) if (ended().includes(`${id}\n`)) forget(id);
  for (const id of marks) node.files.delete(`${PERIODS}/${id}.met`);
  const lost = periods().filter(
    (id) => !marks.includes(id) && copy(id, "last") && (copy(id, "met") ?? copy(id, "ask")) === undefined,
  );
  const side = copy(lost.at(-1) ?? "", "last")
    ?.split("\n", 1)[0]
    ?.split(" ");
  const hasMet = !last.isRestarted || online.some((one) => !side?.includes(one.name));
  for (const id of lost) node.files.set(`${PERIODS}/${id}.${hasMet ? "met" : "ask"}`, "");
  let open = hasShrunk || isComplete || !marks.includes(last.open ?? "") ? undefined : last.open;
  if (open === undefined && isQuorate && !isComplete) {
    if (!node.canWrite) return false;
    const number = 1 + Math.max(0, ...periods().map((id) => Number(id.split("_")[1])));
    open = `${name}_${String(number).padStart(6, "0")}_${node.world.clock.monotonic().toString(16)}`;
    node.write(MARK + open, "");
    marks.push(open);
    node.sync();
    node.files.set(`${PERIODS}/${open}.base`, format(online, isReplaced ? files : last.files));
  }
  if (
    open &&
    (copy(open, "last") || withoutMarks(copy(open, "base")) !== withoutMarks(format(online, files)))
  ) {
    if (copy(open, "last") !== format(online, files)) node.sync();
    node.files.set(`${PERIODS}/${open}.last`, format(online, files));
  }

  const isSettled = isComplete && !hasGrown && node.canWrite;
  for (const id of periods().filter((one) => one !== open)) {
    if (copy(id, "last") && !(isSettled && marks.includes(id))) continue;
    if (copy(id, "last")) node.write(`${MARK}${name}_ended`, `${ended()}${id}\n`);
    forget(id);
  }
  for (const id of isSettled ? lists : [])
    if (!node.db.nodeNames.some((one) => id === `${one}_ended`)) node.write(MARK + id, undefined);
  for (const id of node.canWrite ? marks : []) {
    const [owner = ""] = id.split("_");
    if (owner === name ? !copy(id, "base") : isSettled && !node.db.nodeNames.includes(owner))
      node.write(MARK + id, undefined);
  }
  if (guestsIn(files) !== guestsIn(last.files)) node.sync();
  const isIdle = !hasGrown && node.isSettled && files === filesOf(node);
  Object.assign(last, { open, online, files: filesOf(node), idleWithQuorum: isIdle ? isQuorate : undefined });
  last.isRestarted = false;
  last.hasLost = periods().some((id) => !marks.includes(id));
  return true;
}

export const programs: Record<string, Program> = {
  perl({ node, args: [path, mode] }) {
    if (path !== PERIODS_SCRIPT) return undefined;
    if (mode === "anew")
      Object.assign(node.remember(lastRound), { open: undefined, idleWithQuorum: undefined });
    if (!keepPeriods(node)) throw new Exit("", 75);
    return "";
  },
};
