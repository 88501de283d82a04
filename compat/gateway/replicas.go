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

// replicaLagMax is the lag, in seconds, above which a replica is not counted. A primary lists a dead replica for a minute.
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

// replicasHaveLeft reports whether a topic's server is a primary without a healthy replica.
func (l *publishBatchers) replicasHaveLeft(ctx context.Context, conn *dedicated, topic string) bool {
	primary, err := l.countReplicas(ctx, conn, topic)
	return err == nil && primary && conn.replicas == 0
}

// countReplicas sets conn.replicas to the healthy replicas of a topic's server, and reports whether that is a primary.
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
	connected, _ := strconv.Atoi(fields["connected_slaves"])
	for name, about := range fields {
		if !strings.HasPrefix(name, "slave") || !strings.Contains(about, "state=") {
			continue
		}
		_, lag, _ := strings.Cut(about, ",lag=")
		lag, _, _ = strings.Cut(lag, ",")
		silent, _ := strconv.Atoi(lag) // the replica's lag in seconds; a healthy replica reports to its primary once a second
		if !strings.Contains(about, "state=online") || silent > replicaLagMax {
			connected-- // the replica is still syncing or is down, so it cannot confirm
		}
	}
	conn.replicas, conn.countedAt, primary = connected, time.Now(), fields["role"] == "master"
	if connected == 0 && primary && l.g.report.Mode == Single {
		l.aloneAt.Store(monotonic())
	}
	return primary, nil
}
