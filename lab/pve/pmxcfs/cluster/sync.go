package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"tailmox.lab/pve/pmxcfs/database"
)

// round is one exchange of states.
type round struct {
	id     uint64
	states map[Member]database.Summary
	leader Member
	// chosen is set when all states are there.
	chosen bool
	data   []byte
	// progress counts messages, so that a round that stands still is seen.
	progress int
}

// Restart opens a new round, if one is under way and has not moved since the last call with its result.
func (m *Machine) Restart(lastProgress int) (progress int) {
	if m.mode == syncing && m.sync.progress == lastProgress {
		m.startRound()
	}
	return m.sync.progress
}

// startRound is the work of the member with the lowest node id.
func (m *Machine) startRound() {
	if m.members[0] == m.self {
		m.outside.Send(encode(kindSyncStart, syncStart{Round: m.random(), Members: m.members}))
	}
}

func (m *Machine) onSyncStart(from Member, message syncStart) error {
	if from != m.members[0] || !slices.Equal(message.Members, m.members) {
		return nil // Sent for an earlier membership; another one follows.
	}
	if len(m.members) > 1 {
		m.outside.Notice("starting data syncronisation")
		m.outside.Notice("received sync request (epoch %d/%d/%08X)", from.Node, from.Process, uint32(message.Round))
	}
	m.mode = syncing
	m.sync = round{id: message.Round, states: map[Member]database.Summary{}, progress: m.sync.progress + 1}
	m.outside.Send(encode(kindState, state{Round: message.Round, Summary: m.content.Summary()}))
	return nil
}

func (m *Machine) onState(from Member, message state) error {
	if m.mode != syncing || message.Round != m.sync.id || m.sync.chosen || !slices.Contains(m.members, from) {
		return nil
	}
	m.sync.progress++
	m.sync.states[from] = message.Summary
	if len(m.sync.states) < len(m.members) {
		return nil
	}
	if len(m.members) > 1 {
		m.outside.Notice("received all states")
	}
	m.sync.leader, m.sync.chosen = chooseLeader(m.members, m.sync.states), true
	if m.sync.leader == m.self {
		return m.lead()
	}
	if m.needsData(m.self) {
		m.outside.Notice("waiting for updates from leader")
	}
	return nil
}

// lead sends the content to those that lack it, and ends the round.
func (m *Machine) lead() error {
	var dump []byte
	if slices.ContainsFunc(m.members, m.needsData) {
		m.outside.Notice("leader is %d/%d, sending the database", m.self.Node, m.self.Process)
		var err error
		if dump, err = m.content.Dump(); err != nil {
			return err
		}
	}
	for part := range slices.Chunk(dump, chunkBytes) {
		m.outside.Send(encode(kindChunk, chunk{Round: m.sync.id, Data: part}))
	}
	end := synced{Round: m.sync.id, Quorate: m.outside.Quorate(), Bytes: len(dump)}
	m.outside.Send(encode(kindSynced, end))
	return nil
}

func (m *Machine) onChunk(from Member, message chunk) error {
	if m.mode == syncing && message.Round == m.sync.id && from == m.sync.leader && m.needsData(m.self) {
		m.sync.progress++
		m.sync.data = append(m.sync.data, message.Data...)
	}
	return nil
}

func (m *Machine) onSynced(from Member, message synced) error {
	if m.mode != syncing || message.Round != m.sync.id || !m.sync.chosen || from != m.sync.leader {
		return nil
	}
	if m.needsData(m.self) {
		if len(m.sync.data) != message.Bytes {
			return fmt.Errorf("leader sent %d bytes, %d arrived", message.Bytes, len(m.sync.data))
		}
		if err := m.content.Install(m.sync.data); err != nil {
			return err
		}
	}
	m.mode = uptodate
	m.done, m.doneQuorate = message.Round, message.Quorate
	m.sync.data, m.sync.states = nil, nil
	m.outside.Notice("all data is up to date")
	queue := m.queue
	m.queue = nil
	for _, waiting := range queue {
		m.apply(waiting.from, waiting.message)
	}
	return nil
}

func (m *Machine) needsData(member Member) bool {
	return m.sync.states[member].Digest != m.sync.states[m.sync.leader].Digest
}

// chooseLeader finds the copy that all take over: the highest version, then the newest mtime, whatever side the
// majority was on (docs/dev/facts/proxmox.md#after-a-split).
func chooseLeader(members []Member, states map[Member]database.Summary) Member {
	return slices.MaxFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(states[a].Version, states[b].Version), cmp.Compare(states[a].Mtime, states[b].Mtime))
	})
}
