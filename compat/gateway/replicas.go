package gateway

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// This file decides for how many replicas a batch of publishes waits.

// shortageWindow is how long the gateway checks the replica count before each batch of publishes, after it has found too few replicas
// connected or confirming.
const shortageWindow = time.Minute

// replicaLagMax is the lag, in seconds, above which a replica counts as silent. A primary lists a dead replica for a minute.
const replicaLagMax = 5

// countEvery is for how long Durability.AnyReplica relies on a count of the replicas.
const countEvery = time.Second

// waitRefused reports whether an error of WAIT is permanent: the command is missing or forbidden.
func waitRefused(err error) bool {
	return lacksCommand(err) || isReply(err, "NOPERM")
}

// mayHaveReplica reports whether Durability.AnyReplica may find a replica to wait for. If not, a publish needs no batcher.
func (l *publishBatchers) mayHaveReplica() bool {
	alone := l.aloneAt.Load()
	return l.g.o.Durability.AnyReplica && (alone == 0 || time.Duration(monotonic()-alone) >= countEvery)
}

// chooseReplicas sets the replicas of the publishes that wait for any or for all. If replicas were recently missing and
// are still too few, it returns an error before anything is published; otherwise each client retry would store another
// unconfirmed copy.
func (l *publishBatchers) chooseReplicas(ctx context.Context, conn *dedicated, batch []*batchJob) error {
	wanted, anyReplica := l.g.o.Durability.Replicas, l.g.o.Durability.AnyReplica
	shortage := time.Since(time.Unix(l.lastShortage.Load(), 0)) < shortageWindow
	all := slices.ContainsFunc(batch, func(j *batchJob) bool { return j.all })
	if shortage || all || anyReplica && time.Since(conn.countedAt) >= countEvery {
		primary, err := l.countReplicas(ctx, conn, batch[0].topic)
		if err != nil {
			return err
		}
		// Reject the batch for too few replicas only on a primary. A demoted one is left to fail the write with READONLY.
		if shortage && conn.replicas < wanted && primary {
			l.lastShortage.Store(time.Now().Unix())
			return errs.New(errs.ZonesUnavailable, "the upstream has %d of the %d replicas that have to confirm a message: nothing was stored",
				conn.replicas, wanted)
		}
		// A failover to a silent replica would lose what the primary alone has acknowledged.
		if anyReplica && conn.replicas == 0 && conn.silent > 0 && primary {
			l.lastShortage.Store(time.Now().Unix())
			return errs.New(errs.ZonesUnavailable, "the upstream lists a replica that does not confirm writes: nothing was stored")
		}
	}
	for _, j := range batch {
		if j.all {
			j.durability.Replicas = max(wanted, conn.replicas)
		} else if anyReplica {
			j.durability.Replicas = min(1, conn.replicas)
		}
	}
	return nil
}

// replicasHaveLeft follows a write that no replica has confirmed. It reports whether the topic's server is a primary
// that lists none. Those that it lists count as silent until they have that write.
func (l *publishBatchers) replicasHaveLeft(ctx context.Context, conn *dedicated, topic string) bool {
	primary, err := l.countReplicas(ctx, conn, topic)
	if err != nil || !primary {
		return false
	}
	if conn.replicas+conn.silent == 0 {
		return true
	}
	l.unconfirmed.Store(conn.position.id, conn.position.offset)
	l.lastShortage.Store(time.Now().Unix())
	return false
}

// A position is a place in a primary's replication stream.
type position struct {
	id     string
	offset int64
}

// classifyReplicas counts the replicas in the fields of INFO that can confirm writes, and those that are online but
// silent or before an offset. One that is syncing is neither.
func classifyReplicas(fields map[string]string, needed int64) (healthy, silent int) {
	healthy, _ = strconv.Atoi(fields["connected_slaves"])
	for name, about := range fields {
		if !strings.HasPrefix(name, "slave") || !strings.Contains(about, "state=") {
			continue
		}
		number := func(key string) int64 {
			_, text, _ := strings.Cut(about, ","+key+"=")
			text, _, _ = strings.Cut(text, ",")
			n, _ := strconv.ParseInt(text, 10, 64)
			return n
		}
		behind := number("lag") > replicaLagMax || number("offset") < needed // a healthy replica reports once a second
		switch {
		case !strings.Contains(about, "state=online"), behind && number("offset") == 0: // it is online while it loads its copy
			healthy--
		case behind:
			healthy, silent = healthy-1, silent+1
		}
	}
	return healthy, silent
}

// countReplicas records in conn the replicas of a topic's server, and reports whether that is a primary.
func (l *publishBatchers) countReplicas(ctx context.Context, conn *dedicated, topic string) (primary bool, _ error) {
	b := conn.conn.B
	// XLEN only pins the connection to the topic's shard.
	results := conn.conn.DoMulti(ctx, b().Xlen().Key(topic).Build(), b().Info().Section("replication").Build(),
		b().Wait().Numreplicas(0).Timeout(1).Build())
	if err := results[2].Error(); waitRefused(err) {
		return false, errs.New(errs.Unsupported, "this publish must wait for replicas, and the upstream refuses WAIT (ElastiCache Serverless does not have it), so nothing was stored: %v", err)
	}
	info, err := results[1].ToString()
	if err != nil && !isServerError(err) {
		return false, notSentError{err} // nothing was published yet
	} else if err != nil {
		return false, err
	}
	fields := parseInfo(info)
	conn.position.id = fields["master_replid"]
	conn.position.offset, _ = strconv.ParseInt(fields["master_repl_offset"], 10, 64)
	stored, _ := l.unconfirmed.Load(conn.position.id)
	needed, _ := stored.(int64)
	conn.replicas, conn.silent = classifyReplicas(fields, needed)
	if conn.replicas > 0 || fields["connected_slaves"] == "0" {
		l.unconfirmed.CompareAndDelete(conn.position.id, stored)
	}
	conn.countedAt, primary = time.Now(), fields["role"] == "master"
	if conn.replicas+conn.silent == 0 && primary && l.g.report.Mode == Single {
		l.aloneAt.Store(monotonic())
	}
	return primary, nil
}
