package doctor

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/server/wire"
)

func TestDiagnoseCells(t *testing.T) {
	down := func(in *Installation) {
		in.Cells.Cells[1].Up, in.PerCell[1] = false, CellFacts{Err: errors.New("refused")}
	}
	for _, c := range []struct {
		change     func(*Installation)
		want, says string
	}{
		{change: func(*Installation) {}},
		{down, "fail cells", "--cell 4"},
		{down, "fail cells", "tercet cluster recover"},
		{func(in *Installation) { down(in); in.PerCell[1].Detached = true }, "fail cells", "tercet cell add"},
		{func(in *Installation) { down(in); in.Cells.Cells[1].State = wire.CellJoining }, "warn cells", "being added"},
		{func(in *Installation) { in.Cells.Cells[1].Up = false }, "fail cells", "peer ports"},
		{func(in *Installation) { in.PerCell[1] = CellFacts{Err: errors.New("no route")} }, "warn cells", "no route"},
		{func(in *Installation) { in.Cells.Cells[1].Level = 10 }, "warn cells", "10 in cell 4"},
		{func(in *Installation) {
			in.Cells.Cells[1].Up = false
			in.PerCell[1].Cluster.Level = feature.Oldest - 1
			in.PerCell[1].Nodes[0].LevelMax = feature.Oldest - 1
		}, "fail cells", "stop all its nodes"},
		{func(in *Installation) { in.Cells.Cells[1].Nodes[0].Version = "v3" }, "warn cells", "v3 in cell 4"},
		{func(in *Installation) { in.Notes = []wire.CellNote{{Topic: "t", Reason: "pinned"}} }, "warn balancer", "pinned"},
		{func(in *Installation) { in.StuckRoutes = []wire.TopicRoute{{Topic: "orders"}} }, "fail routes", "orders"},
		{func(in *Installation) { in.PerCell[1].Nodes[1].Unreachable = true }, "fail nodes: cell 4: n2", "--server http://cell4"},
	} {
		f := facts(t, "", "")
		f.Installation = new(Installation)
		for _, id := range []int{0, 4} {
			in := f.Installation
			in.Cells.Cells = append(in.Cells.Cells, wire.Cell{ID: id, State: wire.CellActive, Up: true, Level: 9, Nodes: []wire.CellNode{{Version: "v2"}}})
			in.PerCell = append(in.PerCell, CellFacts{Facts: facts(t, "", ""), URL: fmt.Sprint("http://cell", id)})
		}
		c.change(f.Installation)
		var problems []string
		for _, p := range Diagnose(f) {
			if p.Status != OK {
				problems = append(problems, fmt.Sprintf("%s %s: %s: %s", p.Status, p.Check, p.Message, p.Fix))
			}
		}
		if got := strings.Join(problems, "\n"); len(problems) != min(len(c.want), 1) || !strings.HasPrefix(got, c.want) || !strings.Contains(got, c.says) {
			t.Errorf("want %q with %q, got %q", c.want, c.says, got)
		}
	}
}

func TestBrokenLinksAreNamed(t *testing.T) {
	// For each cell, each node's tercet_cell_up of cells 0, 1 and 2. Doctor cannot reach a cell with "".
	for views, want := range map[[3]string]string{
		{"111 111 111", "111 111 111", "111 111 111"}: "",
		{"111 111 111", "111 000 111", "111 111 111"}: "",
		{"111 111 111", "110 110 110", "111 111 111"}: "cell 2 runs, but cell 1 cannot reach it;",
		{"111 111 111", "111 110 111", "111 111 111"}: "cell 2 runs, but n2 of cell 1 cannot reach it;",
		{"111 111 111", "110 110 110", "101 101 101"}: "cell 1 runs, but cell 2 cannot reach it;cell 2 runs, but cell 1 cannot reach it;",
		{"110 110 110", "111 111 111", ""}:            "cell 2 runs, but cell 0 cannot reach it;",
		{"110 110 110", "110 110 110", ""}:            "cell 2 is down, and its messages wait;",
	} {
		in := &Installation{PerCell: make([]CellFacts, len(views))}
		for id, nodes := range views {
			in.Cells.Cells = append(in.Cells.Cells, wire.Cell{ID: id, State: wire.CellActive, Up: views[0][id] == '1'})
			if nodes != "" {
				in.PerCell[id].Facts = facts(t, "", "")
			}
			for n, view := range strings.Fields(nodes) {
				text := "# TYPE tercet_cell_up gauge\n"
				for to, up := range view {
					text += fmt.Sprintf("tercet_cell_up{cell=\"%d\"} %c\n", to, up)
				}
				in.PerCell[id].Nodes[n].Metrics, _ = ParseMetrics(strings.NewReader(text))
			}
		}
		got := ""
		checkCells(&Facts{Installation: in}, func(_ Status, message, _ string) { got += message + ";" })
		if got != want {
			t.Errorf("%q: got %q, want %q", views, got, want)
		}
	}
}

func TestCellWithASurvivorIsNotGivenUp(t *testing.T) {
	f, survivor := facts(t, "", ""), facts(t, "", "")
	survivor.Cluster.Leader = ""
	f.Installation = &Installation{PerCell: []CellFacts{{Facts: survivor}}}
	f.Installation.Cells.Cells = []wire.Cell{{ID: 4, State: wire.CellActive}}
	fix := Diagnose(f)[0].Fix
	if !strings.Contains(fix, "cluster recover") || strings.Contains(fix, "restore") || strings.Contains(fix, "remove") {
		t.Error(fix)
	}
}

func TestDiagnoseSchedules(t *testing.T) {
	f := facts(t, "", "")
	f.Schedules = []wire.Schedule{{Name: "a", State: wire.ScheduleActive}, {Name: "b", State: wire.ScheduleFailing, Error: "topic_full"}}
	if extra := Diagnose(f)[len(checks):]; len(extra) != 1 || extra[0].Status != Failure || !strings.Contains(extra[0].Message, "topic_full") {
		t.Errorf("%+v", extra)
	}
}
