package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// routeChangeMax is how long a route change may take before it is reported.
const routeChangeMax = 5 * time.Second

// linkSettles covers the heartbeats in which all nodes learn of a cell's new leader.
const linkSettles = 1500 * time.Millisecond

const linkFix = "allow connections in both directions between the peer ports of all cells"

// recoverCell is the remedy for a cell that has lost most of its nodes.
const recoverCell = "if only one still has its data, stop it, run `tercet cluster recover --data DIR` there, " +
	"and start and add the cell again"

// Installation has the facts that exist only with cells.
type Installation struct {
	wire.Cells
	// PerCell has an element for each of Cells.Cells.
	PerCell []CellFacts
	// StuckRoutes have been changing for routeChangeMax.
	StuckRoutes []wire.TopicRoute
	RoutesErr   error
}

// CellFacts are the facts about one cell's cluster and nodes.
type CellFacts struct {
	// Facts is nil if Err is set.
	*Facts
	Err error
	// URL is the node that responded.
	URL string
	// Detached is set if a node at the cell's addresses was restored or recovered and has not been added again.
	Detached bool
}

// gatherCells examines each cell through its own nodes. It returns why topics cannot be read, if a cell is down.
func (f *Facts) gatherCells(ctx context.Context, c *api.Client, cells wire.Cells) (unreadable error) {
	in := &Installation{Cells: cells, PerCell: make([]CellFacts, len(cells.Cells))}
	f.Installation = in
	var known []string
	for _, cell := range cells.Cells {
		known = append(known, cell.ClusterID)
		if !cell.Up && cell.State != wire.CellJoining {
			unreadable = fmt.Errorf("cell %d is down", cell.ID)
		}
	}
	var routes sync.WaitGroup
	routes.Go(func() { in.StuckRoutes, in.RoutesErr = stuckRoutes(ctx, c) })
	in.gatherEach(ctx, c, known)
	if len(in.brokenLinks()) > 0 {
		select {
		case <-time.After(linkSettles):
			in.gatherEach(ctx, c, known)
		case <-ctx.Done():
		}
	}
	routes.Wait()
	for i, cell := range in.PerCell {
		if cells.Detached && cells.Cells[i].ID == cells.Self {
			in.PerCell[i].Detached, in.PerCell[i].URL, unreadable = true, c.Server(), fmt.Errorf("cell %d is detached", cells.Self)
		}
		if cell.Facts != nil {
			for _, n := range cell.Nodes {
				n.ID = fmt.Sprintf("%s of cell %d", n.ID, cells.Cells[i].ID)
				f.Nodes = append(f.Nodes, n)
			}
		}
	}
	return unreadable
}

func (in *Installation) gatherEach(ctx context.Context, c *api.Client, known []string) {
	var workers errgroup.Group
	workers.SetLimit(16)
	for i, own := range c.CellClients(ctx, in.Cells.Cells) {
		workers.Go(func() error {
			cell, urls := in.Cells.Cells[i], own.Servers()
			if cell.ID == in.Self {
				urls = append(urls, c.Servers()...)
			}
			in.PerCell[i] = gatherCell(ctx, own, cell, urls, known)
			return nil
		})
	}
	_ = workers.Wait() // the workers store their errors
}

// brokenLinks returns, for each cell that some node sees up, the cells or nodes that cannot reach it.
// It leaves out the nodes that do not serve their own cell, which other checks report.
func (in *Installation) brokenLinks() map[string][]string {
	broken, running := map[string][]string{}, map[string]bool{}
	for i, from := range in.PerCell {
		if from.Facts == nil {
			continue
		}
		id, failing := strconv.Itoa(in.Cells.Cells[i].ID), map[string][]string{}
		for _, n := range from.Nodes {
			sees := map[string]bool{}
			for _, s := range n.Metrics.series("tercet_cell_up") {
				sees[labelOf(s, "cell")] = s.GetGauge().GetValue() == 1
			}
			for to, up := range sees {
				running[to] = running[to] || up
				if !up && sees[id] {
					failing[to] = append(failing[to], n.ID+" of cell "+id)
				}
			}
		}
		for to, nodes := range failing {
			if len(nodes) == len(from.Nodes) {
				nodes = []string{"cell " + id}
			}
			broken[to] = append(broken[to], nodes...)
		}
	}
	maps.DeleteFunc(broken, func(to string, _ []string) bool { return !running[to] })
	return broken
}

// gatherCell asks each of the cell's addresses once, so that a cell that is down does not delay the report.
func gatherCell(ctx context.Context, c *api.Client, cell wire.Cell, urls, known []string) (out CellFacts) {
	for _, url := range c.Servers() {
		ask, cancel := context.WithTimeout(ctx, scrapeTimeout)
		cluster, err := c.ClusterAt(ask, url)
		if err == nil {
			if err = api.CheckCell(cell, cluster.ClusterID); err != nil {
				if view, _ := c.CellsAt(ask, url); view.Detached && view.Self == cell.ID {
					out.Detached, out.URL = true, url
				}
			}
		}
		cancel()
		if err == nil {
			f := &Facts{Time: time.Now(), Cluster: cluster, cell: strconv.Itoa(cell.ID)}
			f.gatherNodes(ctx, c, urls, known)
			return CellFacts{Facts: f, URL: url}
		}
		if out.Err == nil {
			out.Err = err
		}
	}
	return out
}

// stuckRoutes returns the routes whose change does not end within routeChangeMax.
func stuckRoutes(ctx context.Context, c *api.Client) ([]wire.TopicRoute, error) {
	var stuck []wire.TopicRoute
	for start, first := time.Now(), true; ; first = false {
		routes, err := c.Routes(ctx)
		if err != nil {
			return nil, err
		}
		stuck = slices.DeleteFunc(routes, func(r wire.TopicRoute) bool {
			return !r.Changing || !first && !slices.ContainsFunc(stuck, func(s wire.TopicRoute) bool { return s.Topic == r.Topic })
		})
		if len(stuck) == 0 || time.Since(start) >= routeChangeMax {
			return stuck, nil
		}
		select {
		case <-time.After(routeChangeMax / 10):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// diagnoseCells runs the checks of a cluster on each cell, and the others once.
func diagnoseCells(f *Facts) []Finding {
	findings := run(f, check{"cells", checkCells, false}, check{"balancer", checkBalancer, false}, check{"routes", checkRoutes, false})
	return append(findings, runWithCells(f, checks)...)
}

func runWithCells(f *Facts, checks []check) (findings []Finding) {
	for _, c := range checks {
		if !c.perCell || f.Installation == nil {
			findings = append(findings, run(f, c)...)
			continue
		}
		for i, cell := range f.Installation.PerCell {
			if cell.Facts == nil {
				continue // checkCells reports why
			}
			id := f.Installation.Cells.Cells[i].ID
			for _, finding := range run(cell.Facts, c) {
				finding.Cell, finding.Message = &id, fmt.Sprintf("cell %d: %s", id, finding.Message)
				finding.Fix = shell.Rewrite(finding.Fix, func(m shell.Mention) []string {
					if m.Words[0] != "cluster" || slices.Contains(m.Words, "recover") || slices.Contains(m.Words, "renew") {
						return m.Words
					}
					return m.WithFlags("--server", shell.Word(cell.URL))
				})
				findings = append(findings, finding)
			}
		}
	}
	return findings
}

func checkCells(f *Facts, report report) string {
	in := f.Installation
	if in.Retired {
		report(Failure, fmt.Sprintf("this cluster was cell %d, and has been removed or replaced", in.Self),
			"stop its nodes, and use a node of another cell as --server")
		return ""
	}
	versions, levels, broken := make(map[string][]string), make(map[string][]string), in.brokenLinks()
	for i, c := range in.Cells.Cells {
		own, id := in.PerCell[i], strconv.Itoa(c.ID)
		switch {
		case own.Detached:
			report(Failure, fmt.Sprintf("cell %d was restored or recovered, and serves no messages", c.ID),
				"run "+shell.Code("tercet cell add %s --server FIRST-CELL", own.URL)+"; add the first cell before the others")
		case !c.Up && own.Facts != nil && own.Cluster.Level != 0 && own.Cluster.Level < feature.Oldest:
			report(Failure, fmt.Sprintf("cell %d is at feature level %d, so upgraded cells count it as down", c.ID, own.Cluster.Level),
				"stop all its nodes, upgrade them and start them; see docs/upgrading.md")
		case c.State == wire.CellJoining:
			report(Warning, fmt.Sprintf("cell %d is still being added", c.ID), "if this lasts, start all its nodes and repeat `tercet cell add`; a restored first cell also waits until it reaches every other cell")
		case broken[id] != nil:
			report(Failure, fmt.Sprintf("cell %d runs, but %s cannot reach it", c.ID, strings.Join(broken[id], " and ")), linkFix)
		case !c.Up && own.Facts != nil && own.Cluster.Leader != "":
			if !in.Detached { // a detached cell reaches none
				report(Failure, fmt.Sprintf("cell %d runs, but cell %d cannot reach it", c.ID, in.Self), linkFix)
			}
		case !c.Up && own.Facts != nil: // a restore would lose what this node has, and a forced removal is refused
			report(Failure, fmt.Sprintf("cell %d has no leader, and its messages wait", c.ID),
				"start its other nodes; "+recoverCell)
		case !c.Up:
			fix := fmt.Sprintf("start its nodes; %s; if none has, restore it with `tercet backup restore DEST --cell %d --live`",
				recoverCell, c.ID)
			if c.ID != 0 {
				fix += fmt.Sprintf(", or give up its messages with `tercet cell remove %d --force`", c.ID)
			}
			report(Failure, fmt.Sprintf("cell %d is down, and its messages wait", c.ID), fix)
		case own.Err != nil:
			report(Warning, fmt.Sprintf("the nodes of cell %d were not checked: %v", c.ID, own.Err), "list a URL for every node of every cell in --server, with a token that has the monitor scope")
		}
		if len(c.Pending) > 0 && c.State != wire.CellJoining && !in.Detached {
			what := strings.Replace(strings.Join(c.Pending, ", "), "routes", "routes and settings", 1)
			report(Warning, fmt.Sprintf("cell %d has not confirmed the current %s, and may serve with older ones", c.ID, what),
				"let it reach any other cell, and it catches up; until then keep clients away from its nodes")
		}
		if c.Level != 0 {
			levels[fmt.Sprint(c.Level)] = append(levels[fmt.Sprint(c.Level)], id)
		}
		for _, n := range c.Nodes {
			if n.Version != "" && !slices.Contains(versions[n.Version], id) {
				versions[n.Version] = append(versions[n.Version], id)
			}
		}
	}
	if len(versions) > 1 {
		report(Warning, "mixed versions: "+byCell(versions), "finish the rolling upgrade of all cells, then run `tercet cluster finalize`")
	}
	if len(levels) > 1 {
		report(Warning, "mixed feature levels: "+byCell(levels), "upgrade all cells, then run `tercet cluster finalize`")
	}
	return fmt.Sprintf("%d of %[1]d are up", len(in.Cells.Cells))
}

func byCell(cells map[string][]string) string {
	var parts []string
	for _, value := range slices.Sorted(maps.Keys(cells)) {
		parts = append(parts, value+" in cell "+strings.Join(cells[value], ", "))
	}
	return strings.Join(parts, "; ")
}

func checkBalancer(f *Facts, report report) string {
	for _, n := range f.Installation.Notes {
		if n.Topic == "" {
			report(Warning, fmt.Sprintf("cell %d: %s", n.Cell, n.Reason), "see the load with `tercet cell list`, and add a cell if none has room")
		} else {
			report(Warning, fmt.Sprintf("topic %q stays in cell %d: %s", n.Topic, n.Cell, n.Reason),
				"remove the cause, or move other topics; see "+shell.Code("tercet topic show %s", n.Topic))
		}
	}
	if !f.Installation.Balancer.Enabled {
		return "turned off"
	}
	return "no topic is waiting to move"
}

func checkRoutes(f *Facts, report report) string {
	if err := f.Installation.RoutesErr; err != nil {
		report(Warning, fmt.Sprintf("routes were not checked: %v", err), uncheckedFix)
	}
	for _, r := range f.Installation.StuckRoutes {
		report(Failure, fmt.Sprintf("the route of topic %q has been changing for over %v, and its publishes may wait", r.Topic, routeChangeMax),
			"start the cells that are down, and the change resumes by itself; the first cell's leader logs its steps as \"route change\"")
	}
	return "no change is stuck"
}
