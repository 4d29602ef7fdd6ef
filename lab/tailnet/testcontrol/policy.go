package main

import (
	"net/http"
	"slices"

	policy "github.com/juanfont/headscale/hscontrol/policy/v2"
	"github.com/juanfont/headscale/hscontrol/types"
	"tailscale.com/tailcfg"
)

// accessPolicy is what a test has saved. Without one, the test server allows everything.
type accessPolicy struct {
	// Text is the policy file as it was saved.
	Text string `json:"text"`
	// Rules is the same policy in Headscale's dialect, because Headscale's engine turns it into packet filters.
	Rules string `json:"rules"`
	// Tags are the tags that it defines.
	Tags []string `json:"tags"`
}

func (t *tailnet) adminSetPolicy(w http.ResponseWriter, r *http.Request) {
	var wanted accessPolicy
	if !readJSON(w, r, &wanted) {
		return
	}
	if _, _, err := compile(&wanted, nil); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	t.policy.Store(&wanted)
	t.save()
	t.refresh()
	writeJSON(w, map[string]bool{"ok": true})
}

// enforce gives a node its packet filter, and hides the peers that no rule connects it with.
func (t *tailnet) enforce(response *tailcfg.MapResponse) error {
	saved := t.policy.Load()
	if saved == nil {
		return nil
	}
	engine, nodes, err := compile(saved, append([]*tailcfg.Node{response.Node}, response.Peers...))
	if err != nil {
		return err
	}
	rules, err := engine.FilterForNode(nodes[0].View())
	if err != nil {
		return err
	}
	// An empty PacketFilter would mean "as before" to the client, whereas "*": nil removes all earlier rules.
	response.PacketFilter = nil
	response.PacketFilters = map[string][]tailcfg.FilterRule{"*": nil, "base": rules}
	visible := engine.BuildPeerMap(nodes.ViewSlice())[nodes[0].ID]
	response.Peers = slices.DeleteFunc(response.Peers, func(peer *tailcfg.Node) bool {
		hidden := !slices.ContainsFunc(visible, func(n types.NodeView) bool { return n.ID() == types.NodeID(peer.ID) })
		if hidden {
			response.PeersRemoved = append(response.PeersRemoved, peer.ID)
		}
		return hidden
	})
	return nil
}

func compile(saved *accessPolicy, devices []*tailcfg.Node) (*policy.PolicyManager, types.Nodes, error) {
	user := types.User{Email: ownerProfile.LoginName}
	user.ID = uint(owner)
	var nodes types.Nodes
	for _, device := range devices {
		node := &types.Node{ID: types.NodeID(device.ID), Tags: device.Tags, Hostinfo: &tailcfg.Hostinfo{}}
		if len(device.Tags) == 0 {
			node.User, node.UserID = &user, &user.ID
		}
		for _, prefix := range device.Addresses {
			if address := prefix.Addr(); address.Is4() {
				node.IPv4 = &address
			} else {
				node.IPv6 = &address
			}
		}
		nodes = append(nodes, node)
	}
	engine, err := policy.NewPolicyManager([]byte(saved.Rules), []types.User{user}, nodes.ViewSlice())
	return engine, nodes, err
}
