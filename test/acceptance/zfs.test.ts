import { defaultHostsOf } from "../real/default-hosts.ts";
import { tell } from "../real/story.ts";
import { prepareHome } from "./home.ts";
import * as owner from "./home-steps.ts";

tell("a home with a VM and three containers on ZFS", {
  lab: "zfs-home",
  prepare: (name) => prepareHome(name, "zfs"),
  reopen: defaultHostsOf,
  steps: [
    [
      "`setup` joins two hosts named pve, replicates every guest, tests a failover and sends a message",
      owner.setUp,
    ],
    ["replicas follow a snapshot, a rollback, a larger disk, a new disk and a backup", owner.changeGuests],
    [
      "after a power cut, the guests start at the other site with the data of their last sync",
      owner.failOver,
    ],
    [
      "the failback returns the VM live and a container, with their new data, and `--undo` another with its old data",
      owner.failBack,
    ],
    ["the VM goes back to a scheduled point, and a container to the owner's snapshot", owner.restore],
    [
      "a new guest gets a replica by itself, and comes back from it after its deletion",
      owner.recoverNewGuest,
    ],
    ["a container migrates to the other site", owner.migrate],
    [
      "both hosts leave, home first, and their guests keep running with their data",
      (hosts) => owner.leave(hosts, "first"),
    ],
  ],
});
