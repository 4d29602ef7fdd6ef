/** The schema with which 4a6c74f8 reads a failover record. It must not follow the sources. */

import { z } from "zod";
import { line } from "../../../../src/host/json.ts";
import { nodeName } from "../../../../src/pve/membership.ts";

const guest = z.string().regex(/^\d{1,9}$/);

export const releasedFailover = z.object({
  guest,
  lost: nodeName,
  keeper: nodeName,
  takenMs: z.number(),
  copiedMs: z.number(),
  endedMs: z.number().optional(),
  pools: z.array(line),
  otherPools: z.array(line).optional(),
  jobs: z.array(line),
  mustStart: z.boolean(),
  fromPoint: line.optional(),
  confirmed: z
    .object({
      on: nodeName,
      changes: z.array(line),
      risks: z.array(line),
      changeHardware: z.boolean(),
      bridges: z.array(z.tuple([line, line])),
      restoreTo: line.optional(),
    })
    .optional(),
  lastTask: line.optional(),
  notStarted: line.optional(),
  attempts: z.number().optional(),
  isGivenUp: z.boolean().optional(),
  stage: z.enum(["away", "saving", "saved", "kept", "shown"]),
  kept: z.array(
    z.object({
      node: nodeName,
      dataset: z.string().regex(/^\w[\w.:/ -]*\/kept-[\w.-]+$/),
      bytes: z.number(),
      origin: line.optional(),
      snapshot: line.optional(),
    }),
  ),
  backup: line.optional(),
  disks: z.array(z.string().regex(/^\w[\w.-]*:[^\s\p{C}]+$/u)).optional(),
  failedBack: z.boolean().optional(),
  isUndone: z.boolean().optional(),
  reason: z.enum(["restore", "deleted"]).optional(),
  trouble: line.optional(),
  shortage: line.optional(),
  detected: z.boolean().optional(),
  ranTwice: z.boolean().optional(),
  haState: z.string().regex(/^\w+$/).optional(),
});
