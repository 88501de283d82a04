package gateway

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// Field names of an entry written by the gateway. The message's headers come between fieldType and the reserved fields.
const (
	fieldBody       = "body"
	fieldType       = "content-type"
	fieldReserved   = "tercet-"
	fieldDeployment = "tercet-deployment"
	fieldExpires    = "tercet-expires"
	fieldNamed      = "tercet-named" // the sender named the retention
	fieldID         = "tercet-id"
	fieldPublished  = "tercet-published"
)

func itoa(n int64) string { return strconv.FormatInt(n, 10) }

// publish stores messages atomically. A single message without key or delay is one XADD; anything else runs a script.
func (g *Gateway) publish(ctx context.Context, c *proto.Publish, require raft.Require) (raft.Reply, error) {
	for i := range c.Messages {
		m := &c.Messages[i] // a gateway has no topic settings
		m.Retention = settings.Retention(feature.Max, new(settings.Topic), m.Retention, limits.RetentionDefault, m.Delay)
	}
	for i := range c.Messages {
		for _, h := range c.Messages[i].Headers {
			if strings.HasPrefix(h.Name, fieldReserved) {
				return raft.Reply{}, errs.New(errs.InvalidHeader, "headers named %s… are the gateway's own", fieldReserved)
			}
		}
	}
	// With a multi-zone log, waiting for replicas adds no durability.
	job := &publishJob{topic: c.Topic, durability: g.o.Durability, all: require == raft.AllZones && !g.o.Durability.MultiAZLog}
	if m := &c.Messages[0]; len(c.Messages) == 1 && m.Key == "" && m.Delay == 0 {
		job.add = append(append([]string{"*"}, entryOf(m)...), fieldExpires, itoa(g.clock.now()+m.Retention.Milliseconds()))
	} else {
		job.script(c, g.clock)
	}
	// If every message has an idempotency key, the publish is safe to retry.
	repeatable := !slices.ContainsFunc(c.Messages, func(m proto.NewMessage) bool { return m.Key == "" })
	reply, err := g.store(ctx, job, repeatable)
	// Schedule maintenance even after an error: the messages may have been stored.
	delay := time.Duration(0)
	for i := range c.Messages {
		m := &c.Messages[i]
		age := sweepAge(m.Retention)
		g.tasks.schedule(task{age, c.Topic}, age+sweepSlack)
		if m.Delay > 0 && (delay == 0 || m.Delay < delay) {
			delay = m.Delay
		}
	}
	if delay > 0 {
		g.tasks.scheduleDurably(ctx, task{0, c.Topic}, delay)
	}
	return reply, err
}

// store runs a publish and waits until it has the required durability.
func (g *Gateway) store(ctx context.Context, job *publishJob, repeatable bool) (raft.Reply, error) {
	// broke is the connection error of any attempt that may have stored the messages. If it is set and the publish finally fails, the
	// result is "outcome unknown", even if the last attempt certainly stored nothing.
	var broke error
	err := g.up.call(ctx, repeatable, func(client valkey.Client) (err error) {
		begun := monotonic()
		if job.durability.Replicas == 0 && !job.durability.Fsync && !job.all && !g.batchers.mayHaveReplica() {
			err = job.run(ctx, client)
		} else {
			err = g.batchers.run(ctx, client, job)
		}
		if err != nil && !isServerError(err) && !neverSent(err) && !idleSince(err, begun) && !hasKnownOutcome(err) {
			broke = err
		}
		return err
	})
	switch {
	case err != nil && broke != nil:
		return raft.Reply{}, errs.New(errs.OutcomeUnknown, "the connection to the upstream broke during the request: %v", broke)
	case err != nil:
		return raft.Reply{}, err
	case job.unsynced:
		return raft.Reply{}, errs.New(errs.OutcomeUnknown, "the message is in the primary's memory, and the primary did not have it on disk within %s", job.durability.Timeout)
	case job.copies < job.durability.Replicas:
		return raft.Reply{}, errs.New(errs.OutcomeUnknown, "the message is on the primary, and only %d of %d replicas confirmed it within %s",
			job.copies, job.durability.Replicas, job.durability.Timeout)
	}
	reached := job.durability
	reached.Replicas = job.copies
	// Replicas may be in the primary's zone. Only the multi-zone log is known to span two.
	reply := raft.Reply{Zones: 1, Durability: reached.Level().String()}
	if reached.MultiAZLog {
		reply.Zones = 2
	}
	reply.Published.Count = uint32(len(job.ids))
	reply.Published.IDs = job.ids
	g.waits.wake(job.topic)
	return reply, nil
}

type publishJob struct {
	topic      string
	durability Durability
	all        bool     // wait for all connected replicas; the batcher sets Replicas to their number
	add        []string // the arguments of XADD after the key
	keys       []string // the publish script's keys, if the job is not a single XADD
	args       []string
	clock      *clock

	ids      []proto.MessageID
	copies   int  // how many replicas confirmed the write
	unsynced bool // the primary did not confirm its fsync in time
}

// script builds the keys and arguments of one script call for all messages.
func (j *publishJob) script(c *proto.Publish, clock *clock) {
	j.clock = clock
	j.keys = append(keysOf(c.Topic, ""), keyIndex(c.Topic))
	for i := range c.Messages {
		m := &c.Messages[i]
		key := 0
		if m.Key != "" {
			j.keys = append(j.keys, idempotencyKey(c.Topic, m.Deployment, m.Key))
			key = len(j.keys)
		}
		j.args = append(j.args, strconv.Itoa(key), itoa(m.Retention.Milliseconds()), itoa(m.Delay.Milliseconds()), packed(entryOf(m)))
	}
}

// packed encodes a list of strings as MessagePack, which scripts can decode.
func packed(list []string) string {
	size := 5
	for _, s := range list {
		size += 5 + len(s)
	}
	b := binary.BigEndian.AppendUint32(append(make([]byte, 0, size), 0xdd), uint32(len(list)))
	for _, s := range list {
		b = binary.BigEndian.AppendUint32(append(b, 0xdb), uint32(len(s)))
		b = append(b, s...)
	}
	return valkey.BinaryString(b)
}

// entryOf converts a message to the field-value pairs of a stream entry.
func entryOf(m *proto.NewMessage) []string {
	pairs := make([]string, 0, 4+2*len(m.Headers)+6)
	pairs = append(pairs, fieldBody, valkey.BinaryString(m.Body), fieldType, m.ContentType)
	for _, h := range m.Headers {
		pairs = append(pairs, h.Name, h.Value)
	}
	if m.Deployment != "" {
		pairs = append(pairs, fieldDeployment, m.Deployment)
	}
	if !m.RetentionDefault {
		pairs = append(pairs, fieldNamed, "1")
	}
	return pairs
}

// command builds the Valkey command for the publish: an XADD or a script call.
func (j *publishJob) command(b valkey.Builder) valkey.Completed {
	if j.add == nil {
		return b.Eval().Script(luaPublish).Numkeys(int64(len(j.keys))).Key(j.keys...).Arg(j.args...).Arg(j.clock.arg()).Build()
	}
	return b.Arbitrary("XADD").Keys(j.topic).Args(j.add...).Build()
}

// run sends the job on the shared, auto-pipelining client.
func (j *publishJob) run(ctx context.Context, c valkey.Client) error {
	if j.add == nil {
		return j.parseReply(scriptPublish.Exec(ctx, c, j.keys, append(j.args, j.clock.arg())))
	}
	return j.parseReply(c.Do(ctx, j.command(c.B())))
}

func (j *publishJob) parseReply(a valkey.ValkeyResult) error {
	if j.add != nil {
		text, err := a.ToString()
		if err != nil {
			return err
		}
		id, ok := parseID(text)
		if !ok {
			return errs.New(errs.Internal, "malformed upstream response to XADD: %q", text)
		}
		j.ids = []proto.MessageID{id.message()}
		return nil
	}
	rows, err := a.ToArray()
	if err != nil {
		return err
	}
	j.ids = make([]proto.MessageID, len(rows))
	for i, row := range rows {
		texts, err := row.AsStrSlice()
		if err != nil || len(texts) < 2 {
			return errs.New(errs.Internal, "malformed row %d in the upstream response to the publish script: %v", i, err)
		}
		if j.ids[i], err = publishedID(texts); err != nil {
			return err
		}
	}
	return nil
}

// publishedID parses a message ID from a row of the publish script's reply: {kind, id[, original]}.
func publishedID(row []string) (proto.MessageID, error) {
	switch row[0] {
	case "p":
		if id, ok := parseID(row[1]); ok {
			return id.message(), nil
		}
	case "d":
		if n, err := strconv.ParseUint(row[1], 10, 64); err == nil {
			return proto.MessageID{Index: n, Kind: proto.KindDelayed}, nil
		}
	case "x":
		if len(row) == 3 && row[2] != "" {
			original, err := publishedID([]string{row[2][:1], row[2][1:]})
			n, err2 := strconv.ParseUint(row[1], 10, 64)
			if err == nil && err2 == nil {
				return proto.MessageID{
					Index: n, Kind: proto.KindDuplicate,
					OriginalIndex: original.Index, OriginalPos: original.Pos, OriginalKind: original.Kind,
				}, nil
			}
		}
	}
	return proto.MessageID{}, errs.New(errs.Internal, "malformed upstream response to the publish script: %q", row)
}

type streamID struct{ ms, seq uint64 }

func parseID(s string) (streamID, bool) {
	ms, seq, ok := strings.Cut(s, "-")
	if !ok {
		return streamID{}, false
	}
	a, err := strconv.ParseUint(ms, 10, 64)
	b, err2 := strconv.ParseUint(seq, 10, 64)
	return streamID{a, b}, err == nil && err2 == nil
}

// message converts an entry ID to a message ID, which holds only sequence numbers below 2^32. The scripts skip entries with higher ones,
// which only Valkey clients can read.
func (id streamID) message() proto.MessageID {
	return proto.MessageID{Index: id.ms, Pos: uint32(id.seq), Kind: proto.KindPlain}
}

func (id streamID) String() string {
	return strconv.FormatUint(id.ms, 10) + "-" + strconv.FormatUint(id.seq, 10)
}

// entryID is the text of a plain message's entry ID.
func entryID(id proto.MessageID) string { return streamID{id.Index, uint64(id.Pos)}.String() }

// bodyOf turns fields that were not written by the gateway into a body: a JSON object where names are unique and everything is UTF-8, else
// a list of pairs in base64.
func bodyOf(pairs []string) (contentType string, body []byte) {
	unique := make(map[string]bool, len(pairs)/2)
	object := true
	for i := 0; i+1 < len(pairs); i += 2 {
		if unique[pairs[i]] || !utf8.ValidString(pairs[i]) || !utf8.ValidString(pairs[i+1]) {
			object = false
			break
		}
		unique[pairs[i]] = true
	}
	if !object {
		list := make([][2][]byte, 0, len(pairs)/2)
		for i := 0; i+1 < len(pairs); i += 2 {
			list = append(list, [2][]byte{[]byte(pairs[i]), []byte(pairs[i+1])})
		}
		body, _ = json.Marshal(list) // []byte marshals as base64
		return "application/json", body
	}
	body = []byte{'{'}
	for i := 0; i+1 < len(pairs); i += 2 {
		if i > 0 {
			body = append(body, ',')
		}
		name, _ := json.Marshal(pairs[i])
		value, _ := json.Marshal(pairs[i+1])
		body = append(append(append(body, name...), ':'), value...)
	}
	return "application/json", append(body, '}')
}
