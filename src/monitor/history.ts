import { Database } from "bun:sqlite";
import { renameSync, rmSync } from "node:fs";
import { messageOf } from "../errors.ts";
import type { ClusterView, HistoryView, Span } from "./view.ts";

interface Figures {
  readonly links: readonly Pick<ClusterView["links"][number], "from" | "to" | "rttSeconds" | "lossRatio">[];
  readonly quorate: boolean | undefined;
}

type MonitorEvent = ClusterView["events"][number];

/** The monitor's database. No method throws, so the monitor keeps working without a disk. */
export interface History {
  /** Adds the current measurements, which are saved as averages over a few minutes. */
  add(figures: Figures, nowS: number): void;
  read(span: Span, nowS: number): HistoryView;
  addEvent(event: MonitorEvent): void;
  events(): readonly MonitorEvent[];
  /** Saves a value across restarts. */
  note(name: string, value: unknown): void;
  noted(name: string): unknown;
  /** Also saves the measurements of the current step, although it is not over. */
  close(): void;
}

/** Each span has one value per step. The longer spans hold averages of the shorter ones. */
const TIERS: Readonly<Record<Span, { readonly step: number; readonly count: number }>> = {
  day: { step: 120, count: 720 },
  month: { step: 3_600, count: 744 },
  year: { step: 43_200, count: 732 },
};
const FINEST = TIERS.day.step;
const COARSER = [
  ["month", "day"],
  ["year", "month"],
] as const;
const MOST_EVENTS = 500;
/** This is 48 MiB in pages of 4 KiB. The write-ahead log is kept below 1 MB. */
const MOST_PAGES = 12_288;

const SCHEMA = `
create table if not exists series (id integer primary key, name text not null unique) strict;
create table if not exists figure (
  tier text not null, series integer not null, time integer not null, value real not null,
  primary key (tier, series, time)
) strict, without rowid;
create table if not exists event (id integer primary key, time real not null, level text not null, text text not null) strict;
create table if not exists note (name text primary key, value text not null) strict, without rowid;
`;

/**
 * Opens the database, or starts a new one if it is damaged. `addNews` is called once when saving starts to fail, and
 * once when it works again.
 */
export function openHistory(path: string, addNews: (ok: boolean, message: string) => void): History {
  let isFailing = false;
  let db = open();
  let sums = new Map<string, { sum: number; count: number }>();
  let step: number | undefined;
  let events: MonitorEvent[] = attempt((db) => db.query<MonitorEvent, []>(LAST_EVENTS).all()) ?? [];

  /** Returns undefined if the work fails. */
  function attempt<T>(work: (db: Database) => T): T | undefined {
    try {
      db ??= open();
      if (!db) return undefined;
      return work(db);
    } catch (error) {
      fail(error);
      return undefined;
    }
  }

  function fail(error: unknown): void {
    // Only the first error is reported, because its text may differ each time.
    if (!isFailing) addNews(false, `History cannot be saved: ${messageOf(error)}`);
    isFailing = true;
    if (!isDamaged(error)) return;
    db?.close();
    db = undefined;
  }

  function open(): Database | undefined {
    try {
      return openFile(path);
    } catch (error) {
      if (!isDamaged(error)) {
        fail(error);
        return undefined;
      }
      setAside(path);
      addNews(
        false,
        "The history database was damaged, so a new one was started. The old file was renamed to end in .damaged",
      );
      try {
        return openFile(path);
      } catch (again) {
        fail(again);
        return undefined;
      }
    }
  }

  function write(time: number): void {
    const means = [...sums].map(([name, { sum, count }]) => [name, sum / count] as const);
    sums = new Map();
    if (means.length === 0) return;
    const isSaved = attempt((db) => {
      db.transaction(() => {
        for (const [name, value] of means) {
          db.query("insert or ignore into series (name) values (?)").run(name);
          db.query("insert or replace into figure select 'day', id, ?, ? from series where name = ?").run(
            time,
            value,
            name,
          );
        }
        for (const [tier, finer] of COARSER) {
          const { step } = TIERS[tier];
          const start = time - (time % step);
          db.query(
            `insert or replace into figure select ?, series, ?, avg(value) from figure
             where tier = ? and series in (select id from series) and time >= ? and time < ? group by series`,
          ).run(tier, start, finer, start, start + step);
        }
        if (time % TIERS.month.step !== 0) return;
        for (const [tier, { count }] of Object.entries(TIERS)) prune(db, tier, count);
      })();
      return true;
    });
    // Only this write proves recovery. On a full disk, reads and some short writes still succeed.
    if (!isSaved || !isFailing) return;
    isFailing = false;
    addNews(true, "History is being saved again");
  }

  return {
    add({ links, quorate }, nowS) {
      const now = nowS - (nowS % FINEST);
      if (step !== undefined && step !== now) write(step);
      step = now;
      const count = (name: string, value: number | null) => {
        if (value === null) return;
        const before = sums.get(name) ?? { sum: 0, count: 0 };
        sums.set(name, { sum: before.sum + value, count: before.count + 1 });
      };
      for (const { from, to, rttSeconds, lossRatio } of links) {
        count(`rtt ${from} ${to}`, rttSeconds);
        count(`loss ${from} ${to}`, lossRatio);
      }
      if (quorate !== undefined) count("quorate", quorate ? 1 : 0);
    },
    read(span, nowS) {
      const { step, count } = TIERS[span];
      const start = nowS - (nowS % step) - (count - 1) * step;
      const rows =
        attempt((db) =>
          db
            .query<{ name: string; time: number; value: number }, [string, number, number]>(
              "select name, time, value from figure join series on id = series where tier = ? and time >= ? and time <= ?",
            )
            .all(span, start, nowS),
        ) ?? [];
      const lists = new Map<string, (number | null)[]>();
      for (const { name, time, value } of rows) {
        const list = lists.get(name) ?? Array<number | null>(count).fill(null);
        list[Math.round((time - start) / step)] = rounded(value);
        lists.set(name, list);
      }
      const list = (name: string) => lists.get(name) ?? Array<null>(count).fill(null);
      const pairs = new Set([...lists.keys()].flatMap((name) => /^(?:rtt|loss) (.*)$/.exec(name)?.[1] ?? []));
      return {
        span,
        start,
        stepSeconds: step,
        lines: [...pairs].sort().map((pair) => {
          const [from = "", to = ""] = pair.split(" ");
          return { from, to, rttSeconds: list(`rtt ${pair}`), lossRatio: list(`loss ${pair}`) };
        }),
        quorate: list("quorate"),
      };
    },
    addEvent(event) {
      events = [event, ...events].slice(0, SHOWN_EVENTS);
      attempt((db) => {
        db.query("insert into event (time, level, text) values (?, ?, ?)").run(
          event.time,
          event.level,
          event.text,
        );
        db.query("delete from event where id <= (select max(id) from event) - ?").run(MOST_EVENTS);
      });
    },
    events: () => events,
    note(name, value) {
      attempt((db) => db.query("insert or replace into note values (?, ?)").run(name, JSON.stringify(value)));
    },
    noted(name) {
      const row = attempt((db) =>
        db.query<{ value: string }, [string]>("select value from note where name = ?").get(name),
      );
      return row ? JSON.parse(row.value) : undefined;
    },
    close() {
      if (step !== undefined) write(step);
      db?.close();
    },
  };
}

const SHOWN_EVENTS = 50;
const LAST_EVENTS = `select time, level, text from event order by id desc limit ${SHOWN_EVENTS}`;

function openFile(path: string): Database {
  const db = new Database(path, { create: true });
  try {
    // A power failure may lose the last minutes, but does not damage the file
    // (sqlite.org/pragma.html#pragma_synchronous).
    db.run("pragma journal_mode = wal");
    db.run("pragma synchronous = normal");
    db.run(`pragma max_page_count = ${MOST_PAGES}`);
    db.run("pragma journal_size_limit = 1000000");
    db.run("pragma cache_size = -512");
    const check = db.query<{ quick_check: string }, []>("pragma quick_check(1)").get();
    if (check?.quick_check !== "ok") throw new Damaged(check?.quick_check);
    db.run(SCHEMA);
    return db;
  } catch (error) {
    db.close();
    throw error;
  }
}

class Damaged extends Error {}

function isDamaged(error: unknown): boolean {
  const code = error instanceof Error && "code" in error ? String(error.code) : "";
  return error instanceof Damaged || /^SQLITE_(CORRUPT|NOTADB)/.test(code);
}

/** The last damaged file is kept in case somebody wants to recover data from it. */
function setAside(path: string): void {
  renameSync(path, `${path}.damaged`);
  for (const more of ["-wal", "-shm"]) rmSync(`${path}${more}`, { force: true });
}

/** It prunes by count, because pruning by age would delete the history when the clock jumps ahead. */
function prune(db: Database, tier: string, count: number): void {
  db.query(
    `delete from figure where tier = ?1 and time < (
       select min(time) from (select distinct time from figure where tier = ?1 order by time desc limit ?2)
     )`,
  ).run(tier, count);
}

/** Rounding to microseconds keeps the responses short. */
function rounded(value: number): number {
  return Math.round(value * 1e6) / 1e6;
}
