import { expect, test } from "bun:test";
import { pairsOf } from "../../../../src/health/monitor/page/link-states.ts";
import {
  type Box,
  layOut,
  MAP_WIDTH,
  overlap,
  placeLabels,
} from "../../../../src/health/monitor/page/map-layout.ts";

const SHORT = ["pve1", "home", "vps", "office", "parents", "cabin", "garage"];
const LONG = ["home", "parents", "vps", "office", "a-very-long-host-name", "www", "proxmox-at-work"];
const MAPS = [1, 2, 3, 4, 5, 6, 7].flatMap((count) => [SHORT.slice(0, count), LONG.slice(0, count)]);

test.each(MAPS.map((names) => ({ names })))(
  "a map of $names fits, and nothing covers another",
  ({ names }) => {
    const { nodes, height } = layOut(names);
    const edges = pairsOf(nodes.map((_, place) => String(place))).flatMap(([a, b]) => {
      const [from, to] = [nodes[Number(a)], nodes[Number(b)]];
      return from && to ? [{ from, to, label: "106 ms" }] : [];
    });
    const labels = placeLabels(edges, nodes).filter((box) => box !== undefined);
    // Up to five members every line has its figure.
    if (names.length <= 5 && names[0] === "pve1") expect(labels).toHaveLength(edges.length);
    const boxes: Box[] = [...nodes, ...labels];
    for (const [place, box] of boxes.entries()) {
      expect(box.x - box.width / 2).toBeGreaterThanOrEqual(0);
      expect(box.x + box.width / 2).toBeLessThanOrEqual(MAP_WIDTH);
      expect(box.y - box.height / 2).toBeGreaterThanOrEqual(0);
      expect(box.y + box.height / 2).toBeLessThanOrEqual(height);
      expect(boxes.slice(place + 1).filter((other) => overlap(box, other))).toEqual([]);
    }
  },
);
