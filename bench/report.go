package bench

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
)

// Report is the full result of one measurement.
type Report struct {
	// Command is the command line that produced the report.
	Command string    `json:"command,omitempty"`
	Variant string    `json:"variant"`
	Version string    `json:"version,omitempty"`
	At      time.Time `json:"at"`
	Machine Machine   `json:"machine"`
	// Via is how the publishers reached the cluster.
	Via        Via      `json:"via"`
	Durability string   `json:"durability"`
	InSync     []string `json:"inSync"`
	Nodes      int      `json:"nodes"`
	Leader     string   `json:"leader"`
	// EmulatedSync is the delay added to each sync, in the servers and in the probes.
	EmulatedSync time.Duration `json:"emulatedSync,omitempty"`
	Workload     Workload      `json:"workload"`
	Result       *Result       `json:"result"`

	Latency            Percentiles  `json:"latency"`
	ReceiveLatency     *Percentiles `json:"receiveLatency,omitempty"`
	AcknowledgeLatency *Percentiles `json:"acknowledgeLatency,omitempty"`
	EndToEndLatency    *Percentiles `json:"endToEndLatency,omitempty"`
	// MessagesPerSecond is the rate of published messages.
	MessagesPerSecond float64 `json:"messagesPerSecond"`
	// BytesPerSecond is the rate of published body bytes.
	BytesPerSecond float64 `json:"bytesPerSecond"`
	// AcknowledgedPerSecond is the rate at which consumers acknowledged messages.
	AcknowledgedPerSecond float64 `json:"acknowledgedPerSecond,omitempty"`

	// Counters holds each server's counters.
	Counters map[string]Counters `json:"counters,omitempty"`
	// SyncBytes, EntriesPerSync and MessagesPerSync are the average bytes, Raft entries and messages per sync of the leader's log.
	SyncBytes       int64   `json:"syncBytes,omitempty"`
	EntriesPerSync  float64 `json:"entriesPerSync,omitempty"`
	MessagesPerSync float64 `json:"messagesPerSync,omitempty"`
	// SyncMeanMicros is the mean duration of a sync of the leader's log.
	SyncMeanMicros float64 `json:"syncMeanUs,omitempty"`

	// CPU is nil if the servers are remote. The MicrosPerMessage fields are CPU microseconds per message: of all servers together, of
	// an average node, and of the client. Publishers inside the leader's process count as server time.
	CPU                    *CPUReport `json:"cpu,omitempty"`
	ServerMicrosPerMessage float64    `json:"serverUsPerMessage,omitempty"`
	NodeMicrosPerMessage   float64    `json:"nodeUsPerMessage,omitempty"`
	ClientMicrosPerMessage float64    `json:"clientUsPerMessage,omitempty"`
	// WrittenPerByte is an average node's disk writes per byte of message body.
	WrittenPerByte float64 `json:"writtenPerByte,omitempty"`
	// LogPerByte is the number of bytes that the leader syncs to its log per byte of message body. Unlike other disk writes, these
	// delay a publish's acknowledgement.
	LogPerByte float64 `json:"logPerByte,omitempty"`

	// Probes holds the disk's fsync measurements in the order in which they ran. Before the load: one block, to one file. After the
	// load: the leader's average write size, to one file and then to three at once.
	Probes []ProbeResult `json:"probes,omitempty"`
	// OfRaw is the published body bytes per second, divided by the raw disk throughput per file when three files are written at once.
	OfRaw float64 `json:"ofRaw,omitempty"`
	// AboveSyncMicros is the median publish latency minus the median time to sync one block.
	AboveSyncMicros int64 `json:"aboveSyncUs"`
}

func (r *Report) finish() {
	res := r.Result
	r.Latency = res.Publish.Percentiles()
	r.MessagesPerSecond = res.MessagesPerSecond()
	r.BytesPerSecond = perSecond(res.Bytes, res.Elapsed)
	if r.Workload.Consumers > 0 {
		receive, acknowledge := res.Receive.Percentiles(), res.Acknowledge.Percentiles()
		r.ReceiveLatency, r.AcknowledgeLatency = &receive, &acknowledge
		r.AcknowledgedPerSecond = perSecond(res.Acknowledged, res.Elapsed)
	}
	if r.Workload.Timed {
		endToEnd := res.EndToEnd.Percentiles()
		r.EndToEndLatency = &endToEnd
	}
	messages := float64(res.Messages)
	if r.Workload.Publishers == 0 {
		messages = float64(res.Acknowledged)
	}
	body := float64(res.Bytes)
	if c := r.Counters[r.Leader]; c.Syncs > 0 {
		r.EntriesPerSync = c.Applied / c.Syncs
		r.MessagesPerSync = messages / c.Syncs
		r.SyncMeanMicros = c.SyncSeconds / c.Syncs * 1e6
		if body > 0 {
			r.LogPerByte = c.SyncBytes / body
		}
	}
	if r.CPU != nil && messages > 0 {
		r.ServerMicrosPerMessage = micros(r.CPU.Servers()) / messages
		r.NodeMicrosPerMessage = r.ServerMicrosPerMessage / float64(max(1, len(r.CPU.Processes)))
		r.ClientMicrosPerMessage = micros(r.CPU.Client.CPU()) / messages
		var written int64
		for _, u := range r.CPU.Processes {
			written += u.Written
		}
		if body > 0 {
			r.WrittenPerByte = float64(written) / float64(len(r.CPU.Processes)) / body
		}
	}
	for i, p := range r.Probes {
		if p.Streams == 3 && p.BytesPerSecond > 0 {
			r.OfRaw = r.BytesPerSecond / p.BytesPerSecond
		}
		if i == 0 && r.Latency.Count > 0 {
			r.AboveSyncMicros = r.Latency.P50 - p.Sync.P50
		}
	}
}

// Text writes the report as text: first what the clients saw, then the details.
func (r *Report) Text(w io.Writer) error {
	b := newTable("")
	row := b.row
	if r.Workload.Publishers > 0 {
		row("published", "%s messages a second (%s/s), %s in all", FormatCount(r.MessagesPerSecond),
			FormatBytes(int64(r.BytesPerSecond)), FormatCount(float64(r.Result.Messages)))
		row("latency", "half of the requests took up to %s ms, 99 %% up to %s ms, and the slowest %s ms",
			formatMillis(r.Latency.P50), formatMillis(r.Latency.P99), formatMillis(r.Latency.Max))
	}
	if r.Workload.Consumers > 0 {
		row("consumed", "%s messages a second; %s were received and %s acknowledged", FormatCount(r.AcknowledgedPerSecond),
			FormatCount(float64(r.Result.Received)), FormatCount(float64(r.Result.Acknowledged)))
	}
	row("errors", "%s", cmp.Or(failuresText(r.Result.Failed), "none"))
	if r.CPU != nil && r.CPU.Busy() {
		row("warning", "other work took %.1f CPUs: too much for reliable figures, repeat the run", r.CPU.LostCores())
	}
	b.WriteString("\n")
	if r.Command != "" {
		row("command", "%s", r.Command)
	}
	r.heading(row)
	b.storage(r.Machine)
	if r.Workload.Publishers > 0 {
		row("publish", "%s", latencies(r.Latency))
	}
	if zones := zonesText(r.Result.Zones); zones != "" {
		row("zones", "%s", zones)
	}
	if r.Workload.Consumers > 0 {
		row("receive", "%s", latencies(*r.ReceiveLatency))
		row("ack", "%s", latencies(*r.AcknowledgeLatency))
	}
	if r.EndToEndLatency != nil {
		row("end to end", "%s", latencies(*r.EndToEndLatency))
	}
	if r.EntriesPerSync > 0 {
		row("log", "%s per sync, %.1f entries, %.1f messages; a sync took %s ms on average; %.2f bytes per byte", FormatBytes(r.SyncBytes),
			r.EntriesPerSync, r.MessagesPerSync, formatMillis(int64(r.SyncMeanMicros)), r.LogPerByte)
	}
	r.cpuRows(row)
	for _, p := range r.Probes {
		row("disk", "%s: sync p50 %s ms, p99 %s ms; %s/s a stream", p, formatMillis(p.Sync.P50), formatMillis(p.Sync.P99),
			FormatBytes(int64(p.BytesPerSecond)))
	}
	if r.OfRaw > 0 {
		row("of raw", "%.0f %% of what each of three raw streams writes at that size", 100*r.OfRaw)
	}
	if r.AboveSyncMicros < 0 {
		row("above sync", "invalid: the probe was disturbed, since one sync took longer than a whole publish")
	} else if len(r.Probes) > 0 && r.Latency.Count > 0 {
		row("above sync", "the median publish took %+.2f ms more than one sync of %s", float64(r.AboveSyncMicros)/1000,
			FormatBytes(r.Probes[0].Size))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func (r *Report) heading(row func(name, format string, args ...any)) {
	m, l := r.Machine, r.Workload
	if r.Nodes > 0 {
		row("variant", "%s %s; %s, raft %s, pebble %s", r.Variant, r.Version, m.Go, m.Raft, m.Pebble)
	} else {
		row("server", "%s", r.Variant)
	}
	row("machine", "%s; %s", m.text(), r.At.UTC().Format(time.RFC3339))
	loop := "closed loop"
	if l.Rate > 0 {
		loop = "open loop at " + FormatCount(l.Rate) + " messages a second"
	}
	end := l.Duration.String() + " after " + l.Warmup.String()
	if l.Messages > 0 {
		end = FormatCount(float64(l.Messages)) + " messages"
	}
	row("load", "%d publishers via %s%s, %s × %d a request, %d consumers%s; %s; %s", l.Publishers, r.Via, several(l.Window, "requests each"),
		sizesText(&l), l.Batch, l.Consumers, several(l.Topics, "topics")+several(l.Groups, "groups"), loop, end)
	durability := r.Durability
	if l.AllZones {
		durability = "all, requested per publish"
	}
	if r.Nodes > 0 {
		row("durability", "%s; in sync: %s; retention %s", durability, strings.Join(r.InSync, ", "), l.Retention)
	}
	if r.EmulatedSync > 0 {
		row("emulated", "every sync takes %s more", r.EmulatedSync)
	}
}

// several formats a count and its noun as a suffix such as ", 3 topics". It returns "" if n is at most 1.
func several(n int, of string) string {
	if n <= 1 {
		return ""
	}
	return fmt.Sprintf(", %d %s", n, of)
}

func sizesText(w *Workload) string {
	var parts []string
	for _, size := range w.sizes() {
		parts = append(parts, FormatBytes(int64(size)))
	}
	return strings.Join(parts, "/")
}

func (r *Report) cpuRows(row func(name, format string, args ...any)) {
	if r.CPU == nil {
		return
	}
	included := ""
	if r.Via == ViaLeader {
		included = ", publishers included"
	}
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(r.CPU.Processes)) {
		role := ""
		if id == r.Leader {
			role = " (leader" + included + ")"
		}
		parts = append(parts, fmt.Sprintf("%s%s %.2f s", id, role, r.CPU.Processes[id].CPU().Seconds()))
	}
	row("cpu", "%s, client %.2f s", strings.Join(parts, ", "), r.CPU.Client.CPU().Seconds())
	row("", "%.1f µs a message on all servers, %.1f on one node, %.1f in the client; %.2f bytes written by a node per byte",
		r.ServerMicrosPerMessage, r.NodeMicrosPerMessage, r.ClientMicrosPerMessage, r.WrittenPerByte)
	row("other work", "%.2f CPUs for other programs, %.2f for the hypervisor", r.CPU.Others.Seconds()/r.CPU.Elapsed.Seconds(),
		r.CPU.Stolen.Seconds()/r.CPU.Elapsed.Seconds())
}

func latencies(p Percentiles) string {
	return fmt.Sprintf("p50 %s, p90 %s, p99 %s, p99.9 %s, max %s ms", formatMillis(p.P50), formatMillis(p.P90),
		formatMillis(p.P99), formatMillis(p.P999), formatMillis(p.Max))
}

func zonesText(zones map[int]int64) string {
	var parts []string
	for _, n := range slices.Sorted(maps.Keys(zones)) {
		if n >= 0 { // a Valkey port does not say
			parts = append(parts, fmt.Sprintf("%s requests were stored in %d", FormatCount(float64(zones[n])), n))
		}
	}
	return strings.Join(parts, ", ")
}

func failuresText(failed map[string]int64) string {
	var parts []string
	for _, code := range slices.Sorted(maps.Keys(failed)) {
		parts = append(parts, fmt.Sprintf("%s %s", FormatCount(float64(failed[code])), code))
	}
	return strings.Join(parts, ", ")
}
