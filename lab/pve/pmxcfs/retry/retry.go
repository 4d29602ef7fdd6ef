// Package retry keeps a thread's work going for as long as the program runs, at the real program's pace.
package retry

import (
	"context"
	"time"
)

const (
	// tick is how often the real program looks whether a connection to corosync has to be made again.
	tick = time.Second
	// pause is how long it then leaves one alone that it has just tried (pve-cluster, loop.c: "> 5" whole seconds).
	// pmxcfs starts before corosync, so its first try fails, and /etc/pve stays read-only for some five seconds
	// after corosync has quorum (docs/dev/facts/proxmox.md#delays-and-stale-names).
	pause = 6 * time.Second
	// reportEvery bounds how often one and the same error is reported.
	reportEvery = 10 * time.Second
)

// Keep runs work until ctx ends: again at the next tick after it ended, but not within the pause after its last start.
// Errors go to report: a new one at once, a repeated one now and then.
func Keep(ctx context.Context, work func(context.Context) error, report func(error)) {
	last, at := "", time.Time{}
	for ctx.Err() == nil {
		started := time.Now()
		if err := work(ctx); err != nil && (err.Error() != last || time.Since(at) > reportEvery) {
			last, at = err.Error(), time.Now()
			report(err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(tick, pause-time.Since(started))):
		}
	}
}
