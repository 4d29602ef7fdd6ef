import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import type { CardReach } from "../../cluster/guests/reach.ts";
import { quote } from "../../host/ssh.ts";
import { nextSettings, type Settings } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { planReplica } from "../../replica-plan/plan.ts";
import type { ReplicaPlan } from "../../replica-plan/types.ts";
import { roomOf } from "../../storage/probed-space.ts";
import type { Adjustment, AssessOptions, Obstacle, Summary, VolumeCode } from "../assessment.ts";
import type { Hardware, NodeFacts } from "../node-facts.ts";

/** Checks one setting of a guest against a node, and reports to the context. */
export type Check = (context: Context, key: string, value: string) => void;

/** The question about one guest and one node, and the findings so far. */
export class Context {
  readonly obstacles: Obstacle[] = [];
  readonly adjustments = new Map<string, Adjustment>();
  readonly cards: CardReach[] = [];
  readonly unknowns = new Set<string>();
  readonly remarks = new Set<string>();
  /** Those with which the guest starts next. */
  readonly settings: Settings;
  /** The guest's own disks are on the node when it starts, and its configuration stays as it is. */
  readonly isPlanned: boolean;
  /** The node whose devices and directories the configuration names. */
  readonly origin: string;

  readonly cluster: ClusterFacts;
  readonly guest: GuestSetup;
  readonly node: NodeFacts;
  readonly options: AssessOptions;

  constructor(cluster: ClusterFacts, guest: GuestSetup, node: NodeFacts, options: AssessOptions) {
    this.cluster = cluster;
    this.guest = guest;
    this.node = node;
    this.options = options;
    this.settings = nextSettings(guest);
    this.isPlanned = (options.purpose ?? "failover") !== "failover";
    this.origin = options.origin ?? guest.home;
  }

  private knownPlan: ReplicaPlan | undefined;

  /** What a replica on the node has, or would have. */
  get plan(): ReplicaPlan {
    const { cluster, guest, node, options } = this;
    const room = roomOf(cluster.storages, options.home ? [options.home, node] : [node]);
    this.knownPlan ??= planReplica(guest, { ...cluster, room }, node.name);
    return this.knownPlan;
  }

  get isOrigin(): boolean {
    return this.origin === this.node.name;
  }

  /** The node's hardware. Asking for it when it is unknown is a finding. */
  hardware(): Hardware | undefined {
    if (!this.node.hardware) this.unknowns.add(`the hardware of ${this.node.name} could not be read`);
    return this.node.hardware;
  }

  /** What a path or a volume on a directory storage is on the node. Asking for an unknown one is a finding. */
  fileKind(name: string): string | undefined {
    const kind = this.node.files.get(name)?.kind;
    if (!kind) this.unknowns.add(`${name} could not be checked on ${this.node.name}`);
    return kind;
  }

  /** The advice to run `qm set` or `pct set` with these arguments. */
  set(...args: string[]): string {
    const { home, tool, id } = this.guest;
    return `on ${home}: ${tool} set ${id} ${args.map(quote).join(" ")}`;
  }

  /** The guest does not start. */
  block(obstacle: Obstacle): void {
    if (this.options.staysOff) this.remarks.add(`it cannot start there: ${obstacle.why}`);
    else this.obstacles.push(obstacle);
  }

  /** Proxmox refuses to migrate the guest, even while it is off. */
  blockMigration(obstacle: Obstacle): void {
    if (this.options.purpose === "migration") this.obstacles.push(obstacle);
  }

  /** The guest starts only with this change. */
  adjust(adjustment: Adjustment): void {
    const { code, key, why, fix } = adjustment;
    if (this.isPlanned) this.block({ code, key, why, fix });
    else this.adjustments.set(key, adjustment);
  }

  /** The guest starts only without this setting. */
  omit(kind: Adjustment["kind"], key: string, why: string, fix: string, code?: VolumeCode): void {
    this.adjust({ code, kind, key, value: undefined, summary: { without: key }, why, fix });
  }

  /** The guest starts only with other virtual hardware, which the user has to ask for. */
  changeHardware(obstacle: Obstacle, summary: Summary, changes: Record<string, string | undefined>): void {
    const { why, fix } = obstacle;
    if (this.isPlanned) this.block({ key: obstacle.key, why, fix });
    else if (!this.options.changeHardware) this.block({ override: "changeHardware", ...obstacle });
    else
      for (const [key, value] of Object.entries(changes))
        if (value !== this.settings.get(key))
          this.adjust({ kind: "hardware", key, value, summary, why, fix });
  }

  /** The same for a setting that can only be deleted. `remedy` is what could be done on the node instead. */
  omitHardware(key: string, why: string, remedy?: string): void {
    const fix = `${remedy ? `${remedy}, or ` : ""}${this.set("--delete", key)}`;
    this.changeHardware({ key, why, fix }, { without: key }, { [key]: undefined });
  }
}
