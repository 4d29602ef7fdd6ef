import { expect, test } from "bun:test";
import {
  type Box,
  layOut,
  MAP_WIDTH,
  overlap,
  placeArcs,
  SITE_WIDTH,
} from "../../../src/monitor/page/map-layout.ts";

/** The number of nodes at each site. */
const MAPS = [[1], [2], [1, 1], [1, 1, 1], [2, 1], [2, 2], [1, 1, 1, 1, 1, 1, 1]];

test.each(MAPS.map((sites) => ({ sites })))(
  "a map of $sites fits, and nothing covers another",
  ({ sites: planned }) => {
    const { sites, height } = layOut(planned.map((nodes, index) => ({ nodes, hasQdevice: index === 1 })));
    const ys = sites.flatMap(({ nodeYs }) => nodeYs);
    const edges = ys.flatMap((from, index) =>
      ys.slice(index + 1).map((to) => ({ from, to, label: "106 ms" })),
    );
    const labels = placeArcs(edges).flatMap(({ label }) => label ?? []);
    // Up to three nodes, every link has its figure.
    if (ys.length <= 3) expect(labels).toHaveLength(edges.length);
    for (const { top, height, nodeYs } of sites)
      for (const y of nodeYs) expect(y).toBeWithin(top, top + height);
    const frames = sites.map(({ top, height }) => ({
      x: SITE_WIDTH / 2,
      y: top + height / 2,
      width: SITE_WIDTH - 8,
      height,
    }));
    const boxes: Box[] = [...frames, ...labels];
    for (const [index, box] of boxes.entries()) {
      expect(box.x - box.width / 2).toBeGreaterThanOrEqual(0);
      expect(box.x + box.width / 2).toBeLessThanOrEqual(MAP_WIDTH);
      expect(box.y - box.height / 2).toBeGreaterThanOrEqual(0);
      expect(box.y + box.height / 2).toBeLessThanOrEqual(height);
      expect(boxes.slice(index + 1).filter((other) => overlap(box, other))).toEqual([]);
    }
  },
);
