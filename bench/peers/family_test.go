package main

import (
	"os"
	"os/exec"
	"testing"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestChildrenCountWhileTheyRunAndAfterTheyExit(t *testing.T) {
	if _, err := bench.ReadProcess(os.Getpid()); err != nil {
		t.Skip(err)
	}
	server := exec.Command("sh", "-c", "(while :; do :; done) & read -r _; kill $!; wait; read -r _")
	in, err := server.StdinPipe()
	if err == nil {
		err = server.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer server.Wait()
	defer in.Close()
	pids := map[string]int{"server": server.Process.Pid}
	testenv.Eventually(t, "the child's CPU time", func() bool { return childrenCPU(pids) > 0 })
	running := childrenCPU(pids)
	in.Write([]byte("\n"))
	testenv.Eventually(t, "the child's exit", func() bool { return len(childrenOf(server.Process.Pid)) == 0 })
	if exited := childrenCPU(pids); exited < running {
		t.Errorf("%v after the exit, and %v before", exited, running)
	}
}
