package target

import (
	"context"
	"fmt"
	"strings"

	"tercet.dev/tercet/bench"
)

// Durability says where a write is when the server replies.
type Durability struct {
	// Acknowledgement says it in words.
	Acknowledgement string `json:"acknowledgement"`
	// Disks counts the servers that have synced the write to their disks by then. It is Unknown unless their settings show that.
	Disks int `json:"disks"`
}

// Unknown is a number of disks that a server does not show.
const Unknown = -1

// tercetDurability is that of a cluster with so many zones in sync, or 0 if it does not say.
func tercetDurability(zones int) Durability {
	if zones == 0 {
		return Durability{"on disk in every in-sync zone", Unknown}
	}
	return Durability{fmt.Sprintf("on disk in every in-sync zone, of which there are %d", zones), zones}
}

// fsyncSetting returns what one Valkey server has done with a write when it replies. Disks is 0, 1 or Unknown.
func (v *Valkey) fsyncSetting(ctx context.Context, addr string) Durability {
	c := commander(addr, v.loginAt(addr))
	defer c.Close()
	setting := func(name string) string {
		reply, _ := c.Do(ctx, "CONFIG", "GET", name) // hosted servers refuse it
		if len(reply) != 2 {
			return ""
		}
		return reply[1]
	}
	switch appendOnly, sync, dir := setting("appendonly"), setting("appendfsync"), setting("dir"); {
	case appendOnly == "no":
		return Durability{"in the primary's memory (appendonly no)", 0}
	case appendOnly != "yes":
	case dir != "" && isLocal(ctx, []string{addr}) && bench.InMemory(dir):
		return Durability{fmt.Sprintf("in the primary's memory, since its directory %s is on no disk", Printable(dir)), 0}
	case sync == "always" && setting("no-appendfsync-on-rewrite") == "yes":
		return Durability{"on the primary's disk, but not during a rewrite (no-appendfsync-on-rewrite yes)", 0}
	case sync == "always":
		return Durability{"on the primary's disk (appendfsync always)", 1}
	case sync == "everysec":
		return Durability{"in the primary's memory, and on its disk about a second later (appendfsync everysec)", 0}
	case sync == "no":
		return Durability{"in the primary's memory, and on its disk when its kernel writes it (appendfsync no)", 0}
	}
	return Durability{"stored in an unknown way: the server does not show its settings, as on ElastiCache", Unknown}
}

// describeDurability finds out what an acknowledgement means, with and without WAIT.
func (v *Valkey) describeDurability(ctx context.Context) {
	d := &v.description
	if v.info.isTercet() {
		d.Durability = tercetDurability(len(strings.FieldsFunc(v.info["zones_in_sync"], func(r rune) bool { return r == ',' })))
		d.Acknowledgement += "; an XACK waits for a majority"
		return
	}
	replicas := v.info.replicas()
	d.Durability, d.Replicas = v.fsyncSetting(ctx, v.serving[0]), len(replicas)
	if d.Replicas == 0 {
		if d.Disks != Unknown {
			d.Acknowledgement += "; it has no replica"
		}
		return
	}
	d.WithWait = &Durability{"also at every replica, whose fsync settings are not visible", Unknown}
	if d.Disks == Unknown {
		return
	}
	d.Acknowledgement += fmt.Sprintf("; replicas, of which it has %d, get it later", d.Replicas)
	if visible, syncing := v.countSyncing(ctx, union(replicas, v.members)); visible == d.Replicas {
		text := fmt.Sprintf("also at every replica, and on the disks of %d of them (appendfsync always)", syncing)
		d.WithWait = &Durability{text, d.Disks + syncing}
	}
}

// countSyncing counts the primary's replicas among some addresses whose settings are visible, and those of them that sync
// a write before they confirm it. A replica can have two of the addresses, of which only one passes the check of its certificate.
func (v *Valkey) countSyncing(ctx context.Context, addrs []string) (visible, syncing int) {
	seen := map[string]bool{}
	for _, addr := range addrs {
		if addr == "" {
			continue
		}
		i, err := v.readInfo(ctx, addr)
		if err != nil || i["master_link_status"] != "up" || i["master_replid"] != v.info["master_replid"] || seen[i["run_id"]] {
			continue
		}
		seen[i["run_id"]] = true
		if disks := v.fsyncSetting(ctx, addr).Disks; disks != Unknown {
			visible, syncing = visible+1, syncing+disks
		}
	}
	return visible, syncing
}

// KeepsDataInMemory corrects the description of a cluster whose directory is on no disk.
func (v *Valkey) KeepsDataInMemory() {
	v.description.Durability = Durability{"in the memory of every in-sync zone, since their directory is on no disk", 0}
}
