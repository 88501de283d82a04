package compare

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
)

// conclusion says how the rates compare, with and without WAIT, and whether they buy the same durability.
func (r *Report) conclusion() (sentences []string) {
	server, beside := r.names()
	if beside == "" {
		return r.conclusionAlone()
	}
	for _, g := range r.groups() {
		rows := slices.DeleteFunc(slices.Clone(g.rows), func(row Row) bool { return row.Ratios == nil })
		if len(rows) == 0 {
			continue
		}
		sentence := fmt.Sprintf("%s is %s", server, outcome(rows, beside))
		if g.heading != "" {
			sentence = g.heading + ", " + sentence
		}
		sentences = append(sentences, sentence)
	}
	if sentences == nil {
		return []string{"No workload has a result on both sides."}
	}
	return append(sentences, r.durability())
}

// outcome completes a sentence that begins with the server's name and "is".
func outcome(rows []Row, beside string) string {
	var counts [3]int
	var medians []float64
	for _, row := range rows {
		counts[1-row.side()]++
		medians = append(medians, median(row.Ratios))
	}
	var parts []string
	for i, verdict := range []string{"faster", "within the noise", "slower"} {
		switch {
		case counts[i] == 0:
		case parts == nil:
			parts = append(parts, fmt.Sprintf("%s in %d of %d workloads", verdict, counts[i], len(rows)))
		default:
			parts = append(parts, fmt.Sprintf("%s in %d", verdict, counts[i]))
		}
	}
	if len(parts) == 3 {
		parts = []string{parts[0] + ", " + parts[1], parts[2]}
	}
	return fmt.Sprintf("%s, at %s to %s times %s's rate.", strings.Join(parts, " and "),
		page.FormatRatio(slices.Min(medians)), page.FormatRatio(slices.Max(medians)), beside)
}

// durability claims equality only if both sides show the settings that it follows from.
func (r *Report) durability() string {
	server, beside := r.pair()
	own, other, when := server.Durability, beside.Durability, ""
	if server.WithWait != nil {
		own, when = *server.WithWait, " with WAIT"
	}
	if beside.WithWait != nil {
		other, when = *beside.WithWait, " with WAIT"
	}
	switch {
	case own.Disks == target.Unknown || other.Disks == target.Unknown:
		hidden := beside
		if other.Disks != target.Unknown {
			hidden = server
		}
		return fmt.Sprintf("Whether their durability is equal is unknown, because %s does not show all its fsync settings.", r.nameOf(hidden))
	case own.Disks == other.Disks && when != "":
		return fmt.Sprintf("Durability is equal only with WAIT: an acknowledged write is then on %s at both.", disks(own.Disks))
	case own.Disks == other.Disks:
		return fmt.Sprintf("Durability is equal: an acknowledged write is on %s at both.", disks(own.Disks))
	}
	return fmt.Sprintf("Durability is not equal: an acknowledged write is on %s at %s, and%s on %s at %s.",
		disks(own.Disks), r.nameOf(server), when, disks(other.Disks), r.nameOf(beside))
}

func disks(n int) string {
	switch n {
	case 0:
		return "no disk"
	case 1:
		return "one disk"
	}
	return fmt.Sprint(n, " disks")
}

func (r *Report) conclusionAlone() []string {
	rows := slices.DeleteFunc(slices.Clone(r.Rows), func(row Row) bool { return row.Server.Failure != "" })
	if len(rows) == 0 {
		return []string{"No workload has a result."}
	}
	byRate := func(a, b Row) int { return cmp.Compare(median(a.Server.Rates), median(b.Server.Rates)) }
	lowest, highest, s := slices.MinFunc(rows, byRate), slices.MaxFunc(rows, byRate), r.Servers[0]
	return []string{
		fmt.Sprintf("%s handled from %s messages a second (%s) to %s (%s).",
			s.Product(), lowest.Server.rateText(), lowest.Name, highest.Server.rateText(), highest.Name),
		"An acknowledged write is " + s.Acknowledgement + ".",
	}
}

// warnings lists what makes the conclusion doubtful.
func (r *Report) warnings() (all []string) {
	if r.Eviction != nil {
		all = append(all, page.Sentence(r.Eviction.Error()))
	}
	all = append(all, r.Warnings...)
	if s := r.Machine.Storage; s != nil && s.Warning() != "" {
		all = append(all, s.Warning())
	}
	all = append(all, r.failures()...)
	if server, beside := r.pair(); beside.Beside {
		if server.TLS != beside.TLS {
			paying := beside
			if server.TLS {
				paying = server
			}
			all = append(all, fmt.Sprintf("Only %s pays for TLS.", r.nameOf(paying)))
		}
		if server.Local != beside.Local {
			all = append(all, "One side is on this machine and the other is not: one shares its CPUs with the clients, "+
				"and the other pays for the network.")
		}
	}
	if r.Limited != "" {
		all = append(all, r.Limited+" Such short turns give rough figures.")
	}
	if (bench.CPUReport{Elapsed: time.Second, Others: time.Duration(r.OtherWork * float64(time.Second))}).Busy() {
		all = append(all, page.BusyWarning(r.OtherWork))
	}
	return all
}

// failures has a sentence for each cause of missing results, and for each side with failed requests.
func (r *Report) failures() (all []string) {
	server, beside := r.names()
	own, other := r.pair()
	for i, name := range []string{server, beside} {
		waits := [...]Server{own, other}[i].Replicas > 0
		var causes []string
		var errors int64
		rows := map[string][]string{}
		for _, row := range r.Rows {
			f := [...]*Figures{&row.Server, row.Beside}[i]
			if f == nil {
				continue
			}
			if waits || !row.Wait { // otherwise the row repeats this side's figures
				errors += f.Errors
			}
			if f.Failure != "" && rows[f.Failure] == nil {
				causes = append(causes, f.Failure)
			}
			rows[f.Failure] = append(rows[f.Failure], "“"+row.Name+"”")
		}
		for _, cause := range causes {
			all = append(all, page.Sentence(fmt.Sprintf("%s has no result for %s: %s", name, strings.Join(rows[cause], ", "), cause)))
		}
		if errors > 0 {
			all = append(all, fmt.Sprintf("%s requests to %s failed, and do not count in its rates.", bench.FormatCount(float64(errors)), name))
		}
	}
	return all
}

// facts describes the servers, each difference between them that is known, and the method.
func (r *Report) facts() (all []string) {
	for _, s := range r.Servers {
		where, secure := "on another machine", "without TLS"
		if s.Local {
			where = "on this machine"
		}
		if s.TLS {
			secure = "with TLS"
		}
		fact := fmt.Sprintf("%s, %s, %s. An acknowledged write is %s.", s.Location(), where, secure, s.Acknowledgement)
		if s.WithWait != nil {
			fact += fmt.Sprintf(" With WAIT %d, it is %s.", s.Replicas, s.WithWait.Acknowledgement)
		}
		all = append(all, fact)
	}
	server, beside := r.pair()
	if r.Machine.Storage == nil {
		all = append(all, "The servers' file systems and flush times are not visible from here; `tercet bench disk` measures them on a host.")
	} else {
		all = append(all, r.Machine.Storage.String())
		if server.TLS {
			all = append(all, "Tercet's nodes also use TLS with each other, and ask for no login.")
		}
	}
	if server.Local && beside.Local {
		all = append(all, fmt.Sprintf("Both sides share this machine's %d CPUs with the clients.", r.Machine.CPUs))
	}
	if slices.ContainsFunc(r.Servers, func(s Server) bool { return !s.Local }) {
		all = append(all, "This machine and its network can be the limit. Run the benchmark where your application runs.")
	}
	all = append(all, fmt.Sprintf("A rate is in messages a second: the median of %d rounds of up to %s. Latency is per request.", Rounds, r.Turn))
	if beside.Beside {
		all = append(all, fmt.Sprintf("The sides take turns, and a ratio is the median of the rounds' ratios. "+
			"A side is faster only if every round shows it by more than %.0f %%.", 100*noise))
	}
	return all
}
