import { defaultHostsOf } from "../real/default-hosts.ts";
import { tell } from "../real/story.ts";
import { prepareHome } from "./home.ts";
import * as owner from "./home-steps.ts";

tell("a home with a UEFI VM and three containers on LVM-thin", {
  lab: "thin-home",
  prepare: (name) => prepareHome(name, "lvm"),
  reopen: defaultHostsOf,
  steps: [
    [
      "`setup` joins two hosts named pve, replicates every guest, tests a failover and sends a message",
      owner.setUp,
    ],
    ["replicas follow a snapshot, a rollback, a larger disk, a new disk and a backup", owner.changeGuests],
    ["a lock without a task stops no sync, and the advice of `doctor` removes it", owner.syncUnderStaleLock],
    [
      "after a power cut, the guests start at the other site with the data of their last sync",
      owner.failOver,
    ],
    [
      "an incremental failback returns two guests with their new data, and `--undo` the third with its old data",
      owner.failBack,
    ],
    [
      "the unreplicated changes can be read, and deleting them keeps the owner's snapshot",
      owner.readUnreplicated,
    ],
    ["the VM goes back to a scheduled point, and a container to the owner's snapshot", owner.restore],
    [
      "a new guest gets a replica by itself, and comes back from it after its deletion",
      owner.recoverNewGuest,
    ],
    ["the owner hears that the other site is off, and home reboots alone with its guests", owner.rebootAlone],
    ["a node that returns at another location gets no data until `back`", owner.returnElsewhere],
    ["a container migrates to the other site", owner.migrate],
    [
      "both hosts leave, and their guests keep running with their data",
      (hosts) => owner.leave(hosts, "second"),
    ],
  ],
});
