package gateway

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// clusterRules are the ACL rules with which valkey-go can read the slot map: it calls CLUSTER SHARDS on servers from
// version 8, and CLUSTER SLOTS on older ones.
const clusterRules = "+cluster|slots +cluster|shards"

// checkFallback fails if valkey-go has fallen back to a single connection although the server is in cluster mode. It does
// that silently when it cannot read the slot map, and then reaches only the keys of one shard.
func (t Target) checkFallback(c valkey.Client) error {
	if t.Mode == Single || c.Mode() == valkey.ClientModeCluster {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), t.options().ConnWriteTimeout)
	defer cancel()
	hello, err := c.Do(ctx, c.B().Hello().Build()).AsMap() // unlike INFO, HELLO needs no permission
	if err != nil && !isServerError(err) {
		return err
	}
	if mode, ok := hello["mode"]; ok {
		if name, _ := mode.ToString(); name == string(Cluster) {
			return fmt.Errorf("the server is in cluster mode and its slot map cannot be read: add %s to the user's access string", clusterRules)
		}
	}
	return nil
}

// shardCount returns the number of primaries that own slots, or 0 if the server does not tell.
func shardCount(ctx context.Context, c valkey.Client) int {
	ranges, _ := c.Do(ctx, c.B().ClusterSlots().Build()).ToArray()
	primaries := make(map[string]bool)
	for _, r := range ranges {
		// Each row of CLUSTER SLOTS holds the first slot, the last slot, the primary and then the replicas.
		if fields, _ := r.ToArray(); len(fields) > 2 {
			primaries[fields[2].String()] = true
		}
	}
	return len(primaries)
}

// serverless reports whether the target is known to be an ElastiCache Serverless cache, by its IAM settings or its name.
func (t Target) serverless() bool {
	host, _, _ := net.SplitHostPort(strings.ToLower(t.Addr))
	return t.IAM != nil && t.IAM.Serverless || strings.Contains(host, ".serverless.") && strings.Contains(host, ".cache.amazonaws.com")
}

// lacksCommand reports whether the server does not know a command. Managed services say the same of commands that they block.
func lacksCommand(err error) bool {
	return isServerError(err) && strings.Contains(err.Error(), "unknown command")
}
