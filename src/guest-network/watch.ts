/** Follows the three files of /etc/pve that decide a node's layout. It also notices when network devices change. */

import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { stateError, usableState } from "../host/state-file.ts";
import { parseGuestNumbers } from "../pve/files/pve-files.ts";
import { GUEST_LIST } from "../pve/ha/stuck.ts";
import { parseMembers } from "../pve/membership.ts";
import {
  isOnLan,
  isolatedBridge,
  NETWORK_COPY,
  NETWORK_FILE,
  NETWORK_STATE,
  type NetworkTable,
} from "../state/records/network.ts";
import type { ClusterView } from "./derive-layout.ts";

const MEMBERS = "/etc/pve/.members";
const DEVICES = "/sys/class/net/";

/** This delay is part of the pause that a guest's clients see in a live migration. */
const WATCH_MS = 400;
/** Nothing is as urgent while no guest is offsite. A move begins with a write, which is seen within 2 s. */
const IDLE_WATCH_MS = 4_000;

/** How long the last known quorum counts while /etc/pve is absent, so that restarting pve-cluster interrupts nobody. */
export const GRACE_MS = 20_000;

export interface Observation {
  /** It is missing if nothing is known, in which case the kernel stays as it is. */
  readonly view: ClusterView | undefined;
  /** Whether the routes have to be withdrawn although there is no view. */
  readonly mustWithdraw: boolean;
  /** Why the view does not come from the cluster's present table. */
  readonly problem: string | undefined;
}

interface Texts {
  readonly guests: string | undefined;
  readonly members: string | undefined;
  readonly table: string | undefined;
  readonly failure?: string;
}

export class ClusterWatcher {
  /** Counts the changes of the three files and of the devices. Every edit of a guest changes the guest list. */
  changes = 0;
  private version: string | undefined;
  /** How many waits in a row have ended without a change. */
  private quietWaits = 0;
  private texts: Texts | undefined;
  private observation: Observation | undefined;
  /** The last valid table, from the cluster or from this node's copy. */
  private table: NetworkTable | undefined;
  private copy: string | undefined;
  private view: ClusterView | undefined;
  private graceEndsMs: number;

  /** Just after a boot, no guest runs and the node has no quorum, so the copy of the table is all that it needs. */
  constructor(
    private readonly here: Host,
    private readonly isBoot: boolean,
  ) {
    this.graceEndsMs = isBoot ? 0 : clock.monotonic() + GRACE_MS;
  }

  /** Returns the same object for as long as nothing changes. */
  async observe(): Promise<Observation> {
    // The read after a change may have seen a passing state that the watch has missed, so one more follows.
    if (this.observation && this.quietWaits > 1) return this.observation;
    if (!this.observation) {
      this.copy = await this.here.text(NETWORK_COPY).catch(() => undefined);
      this.table = usableState(NETWORK_STATE, this.copy);
    }
    const texts = await this.readTexts();
    const isPresent = texts.guests !== undefined && texts.members !== undefined;
    if (isPresent) this.graceEndsMs = clock.monotonic() + GRACE_MS;
    if (isPresent && this.observation && Bun.deepEquals(texts, this.texts)) return this.observation;
    this.texts = texts;
    const next = this.interpret(texts);
    if (!this.observation || !Bun.deepEquals(next, this.observation)) this.observation = next;
    return this.observation;
  }

  /** Returns when something has changed, and at the latest at this monotonic time. */
  async untilChange(dueMs: number, isIdle: boolean): Promise<void> {
    const { here, version } = this;
    // The grace period ends without any change, and a file that cannot be read cannot be watched.
    if (this.observation?.problem !== undefined) return clock.sleep(WATCH_MS);
    const bridges = (this.table?.lans ?? []).filter((lan) => !isOnLan(lan, here.name)).map(isolatedBridge);
    const devices = bridges.flatMap((name) => [`${DEVICES}${name}/flags`, `${DEVICES}${name}/brif/`]);
    try {
      this.version = await here.watch({
        paths: [GUEST_LIST, MEMBERS, NETWORK_FILE, DEVICES, ...devices],
        version,
        ms: Math.max(WATCH_MS, dueMs - clock.monotonic()),
        everyMs: isIdle ? IDLE_WATCH_MS : WATCH_MS,
      });
      this.graceEndsMs = clock.monotonic() + GRACE_MS;
      this.quietWaits += 1;
      if (this.version === version) return;
    } catch {
      // The next observation reports the reason, if it lasts.
      await clock.sleep(WATCH_MS);
    }
    this.changes += 1;
    this.quietWaits = 0;
  }

  /** Saves the cluster's table on this node if it is valid and has changed. */
  async saveCopy(): Promise<void> {
    const text = this.texts?.table;
    if (text === undefined || text === this.copy || !usableState(NETWORK_STATE, text)) return;
    await this.here.change({ what: `write ${NETWORK_COPY}`, undo: "nothing" }, (writer) =>
      writer.write(NETWORK_COPY, text, 0o600),
    );
    this.copy = text;
  }

  private async readTexts(): Promise<Texts> {
    const { here } = this;
    const absent = { guests: undefined, members: undefined, table: undefined };
    try {
      // A move is recorded in the table before the guest's configuration moves, so the table must not be the older one.
      const [guests, members] = [await here.text(GUEST_LIST), await here.text(MEMBERS)];
      return await here.text(NETWORK_FILE).then(
        (table) => ({ guests, members, table }),
        (error: unknown) => ({ guests, members, table: undefined, failure: reasonOf(error) }),
      );
    } catch (error) {
      return { ...absent, failure: reasonOf(error) };
    }
  }

  private interpret(texts: Texts): Observation {
    const owners = parseGuestNumbers(texts.guests ?? "");
    const members = parseMembers(texts.members ?? "");
    if (!owners || !members) return this.withoutCluster(texts.failure ?? "/etc/pve is not mounted");
    const current = usableState(NETWORK_STATE, texts.table);
    this.table = current ?? this.table;
    const isQuorate = members.cluster?.quorate === true;
    const online = new Set([...members.nodes].flatMap(([name, node]) => (node.online ? [name] : [])));
    this.view = this.table && { table: this.table, owners, online, isQuorate };
    return { view: this.view, mustWithdraw: !isQuorate, problem: current ? undefined : this.describe(texts) };
  }

  private withoutCluster(problem: string): Observation {
    const mustWithdraw = clock.monotonic() >= this.graceEndsMs;
    const { table } = this;
    const atBoot = this.isBoot && table ? { table, owners: new Map(), online: new Set<string>() } : undefined;
    const last = this.view ?? (atBoot && { ...atBoot, isQuorate: false });
    return { view: last && mustWithdraw ? { ...last, isQuorate: false } : last, mustWithdraw, problem };
  }

  private describe({ table, failure }: Texts): string {
    const error = stateError(NETWORK_STATE, table);
    const what = failure ?? error?.message ?? `${NETWORK_FILE} is missing`;
    return this.table
      ? `${what}, so this node uses its last copy. Fix: ${error?.fix ?? NETWORK_STATE.fix}`
      : what;
  }
}
