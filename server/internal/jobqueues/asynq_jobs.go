package jobqueues

import (
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

func asynqSources(k *keys, root, prefix string) []source {
	queue := strings.TrimSuffix(strings.TrimPrefix(prefix, root+"asynq:{"), "}")
	read := func(e element) (*record, error) {
		fields := k.texts("hmget", prefix+":t:"+e.text, "msg", "state")
		if fields != nil && fields[0] == "" {
			return nil, nil
		}
		if fields == nil {
			return nil, errUnreadable
		}
		j, ok := parseAsynqTask([]byte(fields[0]))
		if !ok {
			return nil, errUnreadable
		}
		j.ID = e.text
		if fields[1] == "archived" && j.Error != "" { // the last failure is no retry
			*j.Attempts++
		}
		return &record{Job: j, command: func() string {
			return shell.Command("asynq task run --queue %s --id %s", queue, cut(j.ID, searchBytesMax))
		}}, nil
	}
	delayed := func(set delayedSet) source {
		return source{wire.JobDelayed, set.key, lowestScoreFirst, true, func(e element) (*record, error) {
			r, err := read(e)
			return r.due(set.dueAt(e.score)), err
		}}
	}
	return []source{
		{wire.JobFailed, prefix + ":archived", highestScoreFirst, true, read},
		{wire.JobRunning, prefix + ":active", listFromLeft, true, read},
		delayed(delayedSet{prefix + ":retry", 1}),
		delayed(delayedSet{prefix + ":scheduled", 1}),
		{wire.JobWaiting, prefix + ":pending", listFromLeft, true, read},
	}
}

// The numbers of some fields of Asynq's TaskMessage, which is in Protocol Buffers.
const asynqType, asynqPayload, asynqRetried, asynqError, asynqFailedAt = 1, 2, 6, 7, 11

func parseAsynqTask(message []byte) (j wire.Job, ok bool) {
	j.Attempts = new(int64)
	for len(message) > 0 {
		field, kind, size := protowire.ConsumeField(message)
		if size < 0 {
			return j, false
		}
		_, _, tag := protowire.ConsumeTag(message)
		var text string
		var n uint64
		switch value := message[tag:size]; kind {
		case protowire.BytesType:
			text, _ = protowire.ConsumeString(value)
		case protowire.VarintType:
			n, _ = protowire.ConsumeVarint(value)
		}
		switch field {
		case asynqType:
			j.Name = text
		case asynqPayload:
			j.Arguments = unescaped(text)
		case asynqRetried:
			*j.Attempts = int64(int32(n))
		case asynqError:
			j.Error = text
		case asynqFailedAt:
			j.FailedAt = unixTime(float64(n), time.Second)
		}
		message = message[size:]
	}
	return j, true
}
