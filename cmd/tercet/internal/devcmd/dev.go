package devcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/initcmd"
	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/sys/launch"
)

type devOptions struct {
	data               string
	httpPort, peerPort int
	valkeyPort         int
	valkeyMode         string
	upstream           string
	upstreamExcept     []string
	virtualClock       bool
	durability         string
	app, vercelJSON    string
	deployment         string
	regions            []string
	cells              int
	// command runs the application or a worker, if it is given.
	command []string
	// addCells is set if --cells was given. Without it, no cluster is added as a cell, so a removed one stays removed.
	addCells bool
	// exposed is --insecure, which only the container image has.
	exposed bool
}

// The ports of the local cluster's first node.
const (
	devHTTPPort = 7301
	devPeerPort = 7401

	devValkeyPort = 6379
)

func (a *app) devCommand() *cobra.Command {
	var o devOptions
	cmd := &cobra.Command{
		Use:     "dev [flags] [-- COMMAND...]",
		Short:   "Run three nodes on this machine",
		GroupID: cli.GroupStart,
		Long: `Runs a three-node cluster on 127.0.0.1 and ::1, with one child process for each of the zones a, b and c.
A node that dies is restarted after 2 seconds, and Ctrl-C stops them all. The data is kept for the next
run. If the cluster has tokens, set TERCET_TOKEN.

Valkey clients use port 6379, a connector that hides a node's failure from them. With --valkey-mode cluster
there is no connector, and that port is node 1's.

A COMMAND after -- runs a worker, with TERCET_URL set. The topics, groups and schedules of tercet.yaml
are applied before it starts and whenever that file changes, but never its subscriptions. After Ctrl-C,
the worker has 40 seconds to finish, or until a second Ctrl-C.

With --app, messages are pushed to a local application instead: each function with a queue trigger in
tercet.triggers.json or vercel.json gets the messages of its topic, with the settings of that file's entry
in tercet.yaml. The manifest's topics, groups and schedules are applied too. Failed pushes are printed, and
messages that keep failing become dead letters. COMMAND then runs the application, with TERCET_URL, PORT
and TERCET_WEBHOOK_SECRET set, and WEBHOOK_SECRET unless its helper reads the former. Without a COMMAND,
the one that starts it is printed.

With --regions, each region gets a cluster, and the clusters fail over to each other. Each further region
uses the previous one's ports + 10 and a subdirectory of --data. --app applies to the first.

With --cells, several clusters form one installation, and any node serves any HTTP request. Each further
cell uses the previous one's ports + 10 and a subdirectory of --data. Only the first has Valkey ports.`,
		Example: cli.Examples(`
			tercet dev
			tercet dev -- node worker.js
			tercet dev --app http://localhost:3000 -- npm run dev
			tercet dev --regions iad1,cle1
			tercet dev --cells 3
			tercet dev --data /tmp/second --http-port 7311 --peer-port 7411
			tercet dev -o json | jq -r '.nodes[].http'`),
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() == 0 {
				return nil
			}
			return cobra.NoArgs(cmd, args)
		},
		Annotations: map[string]string{cli.AnnotationNode: "all"},
		RunE: func(cmd *cobra.Command, args []string) error {
			o.command = args
			o.addCells = cmd.Flags().Changed("cells")
			return a.dev(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.data, "data", devData, "`directory` for the nodes' data and logs")
	f.IntVar(&o.httpPort, "http-port", devHTTPPort, "HTTP `port` of node 1; nodes 2 and 3 count up")
	f.IntVar(&o.peerPort, "peer-port", devPeerPort, "node-to-node `port` of node 1; nodes 2 and 3 count up")
	f.IntVar(&o.valkeyPort, "valkey-port", devValkeyPort, "Valkey `port` of the connector; nodes 2, 3 and 1 count up; 0 for none")
	f.StringVar(&o.upstream, "upstream", "", "`address` of a Valkey or Redis server that serves all keys except --upstream-except")
	f.StringSliceVar(&o.upstreamExcept, "upstream-except", nil, "with --upstream: `patterns` of the keys that Tercet stores itself")
	f.StringVar(&o.valkeyMode, "valkey-mode", "standalone", "topology reported to Valkey clients: standalone or cluster")
	f.StringVar(&o.durability, "durability", "in-sync", "what a publish waits for: in-sync or all zones")
	f.StringVar(&o.app, "app", "", "base `URL` of the application to push to, using the triggers in --vercel-json")
	f.StringVar(&o.vercelJSON, "vercel-json", "", "`file` with the queue triggers; read again when it changes (default: tercet.triggers.json or vercel.json)")
	f.StringVar(&o.deployment, "deployment-id", "", "push only messages of this deployment `ID`")
	f.StringSliceVar(&o.regions, "regions", nil, "region `codes`, such as iad1,cle1: runs a cluster for each")
	f.IntVar(&o.cells, "cells", 0, "`number` of cells, with three nodes each (default: as many as --data holds, or 1)")
	f.BoolVar(&o.virtualClock, "virtual-clock", false, "let POST /v1/clock/advance move the cluster's time, for tests")
	if a.InImage() {
		a.adaptDevToImage(cmd, &o)
	}
	return cmd
}

// devDocument is what `tercet dev -o json` prints once all zones are in sync.
type devDocument struct {
	Region string    `json:"region,omitempty"`
	Data   string    `json:"data"`
	Leader string    `json:"leader"`
	InSync []string  `json:"inSync"`
	Nodes  []devNode `json:"nodes"`
	// Connector is the address for Valkey clients, if there is one.
	Connector string `json:"connector,omitempty"`
	// Neighbours are the further regions of --regions.
	Neighbours []devDocument `json:"neighbours,omitempty"`
	// Cells are the further cells of --cells. Cell is the number of such a one, unless it has been removed.
	Cells []devDocument `json:"cells,omitempty"`
	Cell  int           `json:"cell,omitempty"`
}

type devNode struct {
	ID   string `json:"id"`
	Zone string `json:"zone"`
	Pid  int    `json:"pid"`
	HTTP string `json:"http"`
	Peer string `json:"peer"`
	// Valkey is empty when there is no such port.
	Valkey string `json:"valkey,omitempty"`
	Log    string `json:"log"`
}

func (a *app) dev(ctx context.Context, o devOptions) error {
	for flag, port := range map[string]int{"--http-port": o.httpPort, "--peer-port": o.peerPort} {
		if port < 1 || port > 65533 {
			return cli.Usage(fmt.Errorf("%s %d: want a port from 1 to 65533", flag, port))
		}
	}
	if o.valkeyPort < 0 || o.valkeyPort > 65532 {
		return cli.Usage(fmt.Errorf("--valkey-port %d: want a port from 1 to 65532, or 0 for none", o.valkeyPort))
	}
	if o.valkeyMode != "standalone" && o.valkeyMode != "cluster" {
		return cli.Usage(fmt.Errorf("--valkey-mode %q: want standalone or cluster", o.valkeyMode))
	}
	if o.durability != "in-sync" && o.durability != "all" {
		return cli.Usage(fmt.Errorf("--durability %q: want in-sync or all", o.durability))
	}
	binary, err := launch.Executable()
	if err != nil {
		return err
	}
	if o.app != "" && o.vercelJSON == "" {
		o.vercelJSON = a.findTriggers()
	}
	if err := errors.Join(o.checkApp(a.Getenv), o.checkWorker(a.Getenv), o.checkRegions(), o.checkCells()); err != nil {
		return cli.Usage(err)
	}
	if initcmd.Outdated(filepath.Dir(o.vercelJSON)) {
		a.Note("the project's copy of the client library is outdated; `tercet init --update` replaces it")
	}
	args := []string{"--durability", o.durability, "--console-kill", "--push-allow", "127.0.0.0/8,::1/128"}
	valkeyArgs := []string{"--valkey-mode", o.valkeyMode, "--flush-allowed"}
	var env []string
	if o.upstream != "" || len(o.upstreamExcept) > 0 {
		// The address may hold a password, and everybody on the machine can read command lines.
		env = append(env, "TERCET_UPSTREAM="+o.upstream)
		valkeyArgs = append(valkeyArgs, "--upstream-except", strings.Join(o.upstreamExcept, ","))
	}
	if o.virtualClock {
		args = append(args, "--virtual-clock")
	}
	token, err := new(cli.Connection).Token(a.Getenv)
	if err != nil {
		return err
	}
	clusters, err := o.startClusters(local.Options{
		Binary: binary, Data: o.data, HTTPPort: o.httpPort, PeerPort: o.peerPort, ValkeyPort: o.valkeyPort, Restart: true,
		Connector: o.hasConnector(),
		Env:       env,
		Token:     token,
		Notice:    func(line string) { a.Note("%s", line) },
	}, args, valkeyArgs)
	if errors.As(err, new(*local.PortError)) {
		return cli.WithExit(cli.ExitPrecondition, o.explainTakenPort(err, os.Args))
	} else if err != nil {
		return cli.FromLocal(err)
	}
	defer clusters.each((*local.Cluster).Stop)
	stopConnectors, err := o.startConnectors(ctx, clusters)
	if err != nil {
		return err
	}
	defer stopConnectors()
	cluster := clusters[0]
	if a.needsServerFlag(o) {
		a.SetTarget(strings.Split(clusters[:1].urls(), ","))
	}

	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	ready := make(chan error, 1)
	go func() {
		statuses, err := clusters[:len(clusters)-(o.cells-1)].wait(ctx, token) // further cells are ready only once they are added
		var cells []int
		if err == nil && len(o.regions) <= 1 && (o.cells > 1 || o.addCells) {
			cells, err = a.joinCells(ctx, clusters, o, token)
		}
		for i := 1; i < o.cells && err == nil; i++ {
			var s launch.Status
			if cells[i] >= 0 {
				s, err = clusters[i].WaitInSync(ctx)
			}
			statuses = append(statuses, s)
		}
		if errors.Is(err, local.ErrToken) {
			a.Note("the nodes are ready at %s and the next two ports; %v: set TERCET_TOKEN for more", cluster.Nodes[0].HTTP, err)
			err = nil
			if o.addCells && o.cells > 1 {
				a.Note("no cell was added: that needs a token with the admin scope")
			}
		} else if err == nil {
			err = a.printDev(clusters, o, statuses, cells)
		}
		ready <- err
	}()
	failed := clusters.failed(ctx)
	slow := time.NewTicker(10 * time.Second)
	defer slow.Stop()
	for {
		select {
		case err := <-ready:
			if err != nil {
				return cli.FromLocal(err)
			}
			ready = nil
			slow.Stop()
			following.Go(func() { a.follow(ctx, cluster, o, token) })
			for _, neighbour := range clusters[1:max(len(o.regions), 1)] {
				following.Go(func() { a.follow(ctx, neighbour, devOptions{}, token) })
			}
		case err := <-failed:
			return cli.FromLocal(err)
		case <-slow.C:
			a.Note("still waiting for all zones to come in sync; the logs are in %s", o.data)
		case <-a.Signals:
			if len(o.command) > 0 {
				a.Note("stopping %s; press Ctrl-C again to kill it", shell.Word(o.command[0]))
			}
			cancel()
			following.Wait()
			a.Note("stopping; press Ctrl-C again to kill the nodes")
			stopConnectors()
			return a.stopDev(clusters)
		}
	}
}

// stopDev drains the nodes, or kills them at a second signal.
func (a *app) stopDev(clusters devClusters) error {
	stopped := make(chan struct{})
	go func() { clusters.each((*local.Cluster).Stop); close(stopped) }()
	select {
	case <-stopped:
		a.Note("stopped")
		return nil
	case <-a.Signals:
		clusters.each((*local.Cluster).Kill)
		<-stopped
		return errors.New("killed the nodes; no acknowledged message is lost")
	}
}

// describeCluster returns the document of the i-th cluster.
func (o *devOptions) describeCluster(i int, cluster *local.Cluster, s launch.Status) devDocument {
	doc := devDocument{Data: o.dataOf(i), Leader: s.Leader, InSync: s.InSync, Connector: o.connectorOf(i)}
	if len(o.regions) > 0 {
		doc.Region = o.regions[min(i, len(o.regions)-1)]
	}
	pids := cluster.Pids()
	for i, n := range cluster.Nodes {
		doc.Nodes = append(doc.Nodes, devNode{n.ID, n.Zone, pids[i], n.HTTP, n.Peer, n.Valkey, n.LogFile})
	}
	return doc
}

// needsServerFlag reports whether commands go to another cluster by default, as they do with a context selected.
func (a *app) needsServerFlag(o devOptions) bool {
	contexts, err := a.LoadContexts()
	_, named := a.Getenv("TERCET_SERVER")
	return err != nil || named || a.DefaultContext(contexts) != "" || o.httpPort != devHTTPPort
}

func (a *app) printDev(clusters devClusters, o devOptions, statuses []launch.Status, cells []int) error {
	doc := o.describeCluster(0, clusters[0], statuses[0])
	for i := 1; i < len(clusters); i++ {
		if d := o.describeCluster(i, clusters[i], statuses[i]); o.cells > 1 {
			d.Cell = max(cells[i], 0)
			doc.Cells = append(doc.Cells, d)
		} else {
			doc.Neighbours = append(doc.Neighbours, d)
		}
	}
	return a.Print(doc, func(w io.Writer) error {
		rows := [][]string{{"NODE", "ZONE", "PID", "HTTP", "PEER", "VALKEY", "LOG"}}
		for i, d := range slices.Concat([]devDocument{doc}, doc.Neighbours, doc.Cells) {
			for _, n := range d.Nodes {
				rows = append(rows, []string{path.Join(o.nameOf(i), n.ID), n.Zone, strconv.Itoa(n.Pid), n.HTTP, n.Peer, n.Valkey, n.Log})
			}
		}
		if err := cli.Table(w, rows); err != nil {
			return err
		}
		self, servers := shell.Word(os.Args[0]), ""
		if filepath.Base(os.Args[0]) == os.Args[0] {
			self = "tercet"
		}
		if a.needsServerFlag(o) {
			servers = "  export TERCET_SERVER=" + clusters[:1].urls() + "\n"
			if len(doc.Neighbours) > 0 {
				servers += "  export TERCET_REGION=" + doc.Region + " TERCET_FAILOVER=" + clusters[1:].urls() + "\n"
			}
		}
		var fault string
		for _, n := range doc.Nodes {
			if n.ID == doc.Leader {
				fault = fmt.Sprintf("kill -9 %d      # the leader; send again meanwhile, it comes back after 2 s", n.Pid)
			}
		}
		all := "three"
		if len(doc.Cells) > 0 {
			fault, all = fmt.Sprintf("%s topic spread orders\n  %[1]s cell list", self), "nodes"
		} else if len(doc.Neighbours) > 0 {
			pids := fmt.Sprint(doc.Nodes[0].Pid, doc.Nodes[1].Pid, doc.Nodes[2].Pid)
			fault = fmt.Sprintf("kill -STOP %s      # an outage of %s; send again meanwhile\n  kill -CONT %[1]s", pids, doc.Region)
			all = "nodes"
		}
		if a.InImage() { // on the host, the nodes' PIDs belong to other processes
			self, fault = dockerExec(), dockerExec()+" cluster status"
		}
		var valkey string
		if doc.Connector != "" {
			valkey = "Valkey clients use redis://" + doc.Connector + ", which survives the loss of any node.\n"
		}
		_, err := fmt.Fprintf(w, `
Zones %s are in sync, node %s leads. Try, in another terminal:

%s  %s send orders '{"id": 1}'
  %s
  %s receive orders --group billing --ack

%sThe console is at %s. Ctrl-C stops all %s; the data stays in %s.
`, strings.Join(doc.InSync, ", "), doc.Leader, servers, self, fault, self, valkey, doc.Nodes[0].HTTP, all, o.data)
		return err
	})
}
