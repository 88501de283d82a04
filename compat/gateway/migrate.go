package gateway

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
)

// This file gives package bridge access to the gateway's message fields and auxiliary keys.

// reserved returns the value of the gateway metadata field name, such as tercet-expires, in a stream entry's field-value pairs. It returns
// "" if the entry lacks the field or was not written by a gateway.
func reserved(pairs []string, name string) string {
	if len(pairs) < 4 || pairs[0] != fieldBody || pairs[2] != fieldType {
		return ""
	}
	for i := len(pairs) - 2; i >= 4 && strings.HasPrefix(pairs[i], fieldReserved); i -= 2 {
		if pairs[i] == name {
			return pairs[i+1]
		}
	}
	return ""
}

// Expiry returns when an entry expires, in Unix milliseconds: 0 for never, as for all entries that no gateway wrote.
func Expiry(pairs []string) int64 {
	at, err := strconv.ParseInt(reserved(pairs, fieldExpires), 10, 64)
	if err != nil {
		return 0
	}
	return at
}

// DeploymentOf returns the deployment that an entry is for, "" for none.
func DeploymentOf(pairs []string) string { return reserved(pairs, fieldDeployment) }

// Hold builds the script call with which the bridge recreates, in a gateway's consumer group, the messages that were leased over HTTP on
// the source server. held alternates entry IDs and delivery counts; a count of -1 acknowledges the entry instead.
func Hold(b valkey.Builder, stream, group, consumer string, held []string) valkey.Completed {
	keys := keysOf(stream, group)
	// No delivery limit applies, and the time 0 makes the messages due on any clock.
	return b.Eval().Script(luaHold).Numkeys(int64(len(keys))).Key(keys...).Arg(consumer).Arg(held...).Arg(group, "0", "0", "0").Build()
}

// DelayedKey returns the key of the sorted set of a topic's delayed messages.
func DelayedKey(topic string) string { return keysOf(topic, "")[1] }

// ParkedKey returns the key of the sorted set of a group's dead letters.
func ParkedKey(topic, group string) string { return keysOf(topic, group)[8] }

// Delayed is a delayed message that is not yet due.
type Delayed struct {
	// Number is the delayed message's sequence number, and Publication its publish time. The pair stays unique even if the upstream loses
	// its data and restarts the sequence.
	Number, Publication string
	// Due and Expires are the time remaining until it is due and until it expires.
	Due, Expires time.Duration
	// Pairs are the field names and values of the stream entry that the message will become.
	Pairs []string
}

// TakeDelayed deletes the delayed messages whose numbers are in moved, then returns up to most of the rest, earliest due first.
func TakeDelayed(ctx context.Context, c valkey.Client, topic string, most int, moved []string) ([]Delayed, error) {
	var upstream clock
	if err := upstream.sync(ctx, c); err != nil {
		return nil, err
	}
	rows, err := scriptDelayed.Exec(ctx, c, keysOf(topic, ""), slices.Concat([]string{strconv.Itoa(most)}, moved, []string{upstream.arg()})).ToArray()
	if err != nil {
		return nil, err
	}
	list := make([]Delayed, 0, len(rows))
	for _, row := range rows {
		var m Delayed
		var due, expires int64
		if err := tuple.Of(row.ToArray()).Scan("the delayed message script", &m.Number, &due, &expires, &m.Pairs); err != nil {
			return nil, err
		}
		m.Publication, m.Due, m.Expires = reserved(m.Pairs, fieldPublished), time.Duration(due)*time.Millisecond, time.Duration(expires)*time.Millisecond
		list = append(list, m)
	}
	return list, nil
}
