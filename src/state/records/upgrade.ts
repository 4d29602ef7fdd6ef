import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { nodeName } from "../../pve/membership.ts";

/** It is in /etc/pve so that any node can resume the upgrade, also after the node that began it has rebooted. */
export const UPGRADE_RECORD = "/etc/pve/tailmox-upgrade.json";

/** install.sh writes these two files for tailmox's own apt repository. */
export const APT_SOURCES = "/etc/apt/sources.list.d/tailmox.sources";
export const APT_KEYRING = "/etc/apt/keyrings/tailmox.gpg";

/** Only root can write there, and `apt-get clean` deletes what an interrupted run leaves. */
export const SENT_PACKAGE = "/var/cache/apt/archives/tailmox_sent.deb";

const guests = z.array(z.string().regex(/^\d+$/));

const recordJson = z.object({
  node: nodeName,
  /** The run that works on this node. Records of earlier versions have none. */
  run: z.string().optional(),
  /** Guests that are to run on other nodes during the reboot, and to migrate back afterwards. */
  moving: guests,
  /** The user has agreed that the other nodes have no quorum without this one. */
  mayCostQuorum: z.boolean(),
  /** Set before the first guest is stopped: the boot that is to end, and the guests that ran in it. */
  reboot: z.object({ bootId: z.string(), running: guests }).optional(),
});

/** The one node that is being upgraded, and how far that has come. */
export type UpgradeCheckpoint = z.output<typeof recordJson>;

export const UPGRADE_STATE: StateFile<UpgradeCheckpoint> = {
  path: UPGRADE_RECORD,
  schema: recordJson,
  indent: 2,
  records: "an unfinished upgrade, which may have stopped or migrated guests",
  fix:
    `set it aside (mv ${UPGRADE_RECORD} /root/). tailmox then no longer knows which guests to bring back, so do ` +
    "that yourself; see tailmox help upgrade",
};

const TRIAL_FILE = "/var/lib/tailmox/kernel-trial.json";

const kernelVersion = z.string().regex(unix(/^\w[\w.+~-]*$/));
const trialJson = z.object({ bootId: z.string(), fallback: kernelVersion, kernel: kernelVersion });

export type KernelTrial = z.output<typeof trialJson>;

/** It tells tailmox's kernel pins from the owner's, so it is stored on the node and not in the cluster's record. */
export const TRIAL_STATE: StateFile<KernelTrial> = {
  path: TRIAL_FILE,
  schema: trialJson,
  mode: 0o644,
  records: "which kernels tailmox has pinned",
  fix: `on that node: rm ${TRIAL_FILE}. The pins that proxmox-boot-tool kernel list shows are then treated as your own and left in place`,
};
