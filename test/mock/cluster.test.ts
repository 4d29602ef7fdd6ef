import { describeLab } from "../lab-only.ts";
import { clusterOfOne } from "./cluster/create.ts";
import { clusterStory } from "./cluster/fixture.ts";
import { halfJoins } from "./cluster/half-joins.ts";
import { joinByPassword, joinBySsh } from "./cluster/join.ts";
import { twoMembers } from "./cluster/members.ts";
import { lostQuorum } from "./cluster/quorum.ts";
import { refusedJoins } from "./cluster/refused-joins.ts";
import { standaloneHosts } from "./cluster/standalone.ts";
import { webServer } from "./cluster/web.ts";

/**
 * docs/dev/facts/proxmox.md, as far as no recording shows it, on the life of one cluster:
 * each chapter goes on where the one before ended.
 */
describeLab("a cluster of mock hosts", () => {
  const story = clusterStory();
  standaloneHosts(story);
  webServer(story);
  clusterOfOne(story);
  refusedJoins(story);
  lostQuorum(story);
  joinByPassword(story);
  twoMembers(story);
  halfJoins(story);
  joinBySsh(story);
});
