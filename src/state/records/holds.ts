import { z } from "zod";
import { lastLines } from "../../format.ts";
import type { Answer, Probe } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { plain } from "../../host/log.ts";
import { readState, type StateFile, usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { LIST_POOLS } from "../../storage-tools/command.ts";
import {
  COMPARE_UNIT,
  COPY_ERRORS_FILE,
  GIVE_WAY_SCRIPT,
  HOLD_ERRORS_FILE,
  PROTECT_UNIT,
  REPLICATED_FILE,
  SCRIPT_PATH,
} from "./hold-units.ts";
import { SET_ASIDE_STATE, type SetAside } from "./set-aside.ts";

/** Why each guest's volumes on this node still have a hold. The comparison rewrites it after every pass. */
const HOLDS_FILE = "/run/tailmox/holds.json";

const heldGuest = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** The guest belongs to this node, so its hold blocks no replication run. */
  isOwn: z.boolean(),
  /** "saving" means that a failover record has taken over, and reports its own progress. */
  state: z.enum(["waiting", "saving", "failed"]),
  reason: line,
  /** Only if this node has the guest's disks and the guest's node has none: how the owner brings them together. */
  wayBack: line.optional(),
  /** It waits for the owner's decision about changes to /etc/pve that were set aside. */
  awaitsOwner: z.boolean().optional(),
});
export type HeldGuest = z.output<typeof heldGuest>;

/** Up to commit 8f9cf9ed, only the reason said that a hold awaits the owner. */
function withAwaitsOwner(held: HeldGuest): HeldGuest {
  return held.reason.endsWith("wait for your decision") ? { awaitsOwner: true, ...held } : held;
}

const holdsJson = z.object({
  schemaVersion: z.literal(1),
  guests: z.array(heldGuest.transform(withAwaitsOwner)),
  /** Why the changes to /etc/pve that a split has discarded could not be put back. */
  notPutBack: line.optional(),
});

export const HOLDS_STATE: StateFile<z.output<typeof holdsJson>> = {
  path: HOLDS_FILE,
  schema: holdsJson,
  mode: 0o644,
  records: "what the ZFS holds of that node are waiting for",
  fix: `on that node: systemctl restart ${COMPARE_UNIT}, which writes it again`,
};

/** Throws E_STATE_FILE for a damaged or newer file. */
export async function readHolds(node: Reader): Promise<HeldGuest[]> {
  return (await readState(node, HOLDS_STATE))?.guests ?? [];
}

/** What one node says about the protection of its unreplicated data. */
export interface Protection {
  /** It has ZFS, and is the source or the target of a replication job. */
  readonly isNeeded: boolean;
  readonly isRunning: boolean;
  /** The comparison ends with an error each time that it is started. */
  readonly isComparisonBroken: boolean;
  /** The service is of a release with give-way.pl and knows a ZFS storage, but that script has no process. */
  readonly isGiveWayStopped?: boolean;
  readonly holdErrors: string;
  /** The errors of periods.pl. */
  readonly copyErrors: string;
  readonly notPutBack?: string | undefined;
  readonly setAside?: SetAside | undefined;
  readonly held: readonly HeldGuest[];
}

export const PROTECTION_PROBES = {
  pools: { argv: LIST_POOLS, seconds: 6 },
  protectUnits: {
    argv: ["systemctl", "show", "--property=Id,ActiveState,Result", PROTECT_UNIT, COMPARE_UNIT],
    seconds: 6,
  },
  holdErrors: { argv: ["cat", "--", HOLD_ERRORS_FILE], seconds: 5 },
  copyErrors: { argv: ["cat", "--", COPY_ERRORS_FILE], seconds: 5 },
  startsGiveWay: { argv: ["grep", "-E", "^give_way=", SCRIPT_PATH], seconds: 5 },
  knownPools: { argv: ["cat", "--", REPLICATED_FILE], seconds: 5 },
  giveWay: { argv: ["pgrep", "--exact", "--full", `perl ${GIVE_WAY_SCRIPT}`], seconds: 5 },
  holds: { argv: ["cat", "--", HOLDS_FILE], seconds: 5 },
  setAside: { argv: ["cat", "--", SET_ASIDE_STATE.path], seconds: 5 },
} as const satisfies Readonly<Record<string, Probe>>;

/** Returns undefined where the node did not answer. */
export function protectionOf(
  node: string,
  homes: ReadonlyMap<string, string>,
  text: (probe: keyof typeof PROTECTION_PROBES | "copyJobs") => string | undefined,
  giveWay: Answer | undefined,
): Protection | undefined {
  const units = text("protectUnits")?.split("\n\n");
  if (!units) return undefined;
  const unit = (name: string) => units.find((one) => one.includes(`Id=${name}`)) ?? "";
  const jobs = jobsOf({ jobs: parseSections(text("copyJobs") ?? ""), homes });
  const takesPart = jobs.some(({ source, target }) => source === node || target === node);
  const startsGiveWay = text("startsGiveWay") !== undefined && unix(/^pool /m).test(text("knownPools") ?? "");
  const holds = usableState(HOLDS_STATE, text("holds"));
  return {
    isNeeded: takesPart && (text("pools") ?? "").trim() !== "",
    isRunning: unix(/^ActiveState=active$/m).test(unit(PROTECT_UNIT)),
    isComparisonBroken: unix(/^Result=exit-code$/m).test(unit(COMPARE_UNIT)),
    isGiveWayStopped: startsGiveWay && giveWay?.exitCode === 1,
    holdErrors: plain(lastLines([...new Set(text("holdErrors")?.split("\n"))].join("\n"), 2)),
    copyErrors: plain(lastLines(text("copyErrors") ?? "", 2)),
    notPutBack: holds?.notPutBack,
    setAside: usableState(SET_ASIDE_STATE, text("setAside")),
    held: holds?.guests ?? [],
  };
}
