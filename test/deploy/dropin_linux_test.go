//go:build !portable

package deploy

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

const (
	dropIn = "localhost/tercet:valkey"
	ready  = "* Ready to accept connections"
)

// importValkeyBase makes a local base image for the target "valkey", of BusyBox and this machine's valkey-cli.
func importValkeyBase(t *testing.T) {
	client, err := exec.LookPath("valkey-cli")
	check(t, err)
	command(t, "install -D", client, inSandbox("root/usr/local/bin/valkey-cli"))
	for _, library := range regexp.MustCompile(`(=> )?(/\S+)`).FindAllStringSubmatch(command(t, "ldd", client), -1) {
		if library[1] == "" { // the loader
			command(t, "install -D", library[2], inSandbox("root"+library[2]))
		} else {
			command(t, "install -D -t", inSandbox("root/lib"), library[2])
		}
	}
	importRoot(t, regexp.MustCompile(`FROM (\S+) AS valkey`).FindStringSubmatch(readDeployFile(t, "docker/Dockerfile"))[1])
}

func testDropIn(t *testing.T) {
	command(t, "env DOCKER_BUILDKIT=1 "+docker+"build -f deploy/docker/Dockerfile --target valkey . -t", dropIn)
	t.Run("compose", testDropInCompose)
	t.Run("commands", testDropInCommands)
	t.Run("refusals", testDropInRefusals)
	t.Run("testcontainers", func(t *testing.T) {
		const script = `new (require("@testcontainers/valkey").ValkeyContainer)(process.argv[1]).withPassword("a b").start().then(async (c) => {
			console.log((await c.exec(["valkey-cli", "-a", "a b", "ECHO", "admitted"])).output, (await c.exec(["valkey-cli", "PING"])).output);
			await c.stop();
		})`
		out := command(t, "env -C test/deploy/testcontainers TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1 node -e",
			script, dropIn)
		wantText(t, out, "admitted", "NOAUTH")
	})
}

func testDropInCompose(t *testing.T) {
	const compose = "docker-compose -f test/deploy/testdata/compose-valkey.yaml "
	const cli = compose + "exec -T worker valkey-cli -h "
	t.Setenv("PASSWORD", "first")
	command(t, compose+"up --wait")
	wantText(t, command(t, cli+"jobs GET key"), "NOAUTH")
	wantText(t, command(t, cli+"jobs -a first SET key kept"), "OK")
	wantText(t, command(t, cli+"cache FLUSHALL"), "OK")
	if log := command(t, compose+"logs jobs"); strings.Count(log, "--appendonly, --save (") != 1 {
		t.Errorf("want one notice of the options without effect:\n%s", log)
	}
	command(t, compose+"exec -T jobs tercet send orders x")
	command(t, compose+"exec -T worker tercet send orders x --server http://cache:7300")
	_, err := try(nil, words(compose+"exec -T worker nc jobs 7300")...)
	wantText(t, err, "refused")
	command(t, compose+"down")

	t.Setenv("PASSWORD", "second")
	command(t, compose+"up --wait")
	wantText(t, command(t, cli+"jobs AUTH first"), "WRONGPASS")
	wantText(t, command(t, cli+"jobs -a second GET key"), "kept")
	command(t, compose+"exec -T jobs touch /data/dump.rdb") // beside Tercet's data, it stops no start
	command(t, compose+"down")

	runContainer(t, "open", "-v app_jobs:/data -e TERCET_INSECURE=true -p 6379:6379 "+dropIn, "--requirepass", "")
	wantText(t, valkey(t, "GET", "key"), "kept")
}

func testDropInCommands(t *testing.T) {
	for name, args := range map[string][]string{
		"redis":    {dropIn, "redis-server", "--port", "6380", "--requirepass", "secret", "--loglevel", "warning"},
		"flags":    {dropIn, "--port", "6380", "--requirepass", "secret"},
		"shell":    {dropIn, "sh", "-c", "exec redis-server --port 6380 --requirepass secret"},
		"variable": {"-e", "VALKEY_EXTRA_FLAGS=--port 6380 --requirepass secret", dropIn},
	} {
		runContainer(t, name, "--read-only", args...)
		await(t, ready, docker+"logs", name)
		wantText(t, command(t, docker+"exec "+name+" redis-cli -p 6380 AUTH secret"), "OK")
		command(t, docker+"stop -t 60", name)
		if code := command(t, docker+"wait", name); code != "0" {
			t.Errorf("%s: exit code %s", name, code)
		}
	}
}

func testDropInRefusals(t *testing.T) {
	used, foreign, earlier := inSandbox("used"), inSandbox("foreign"), inSandbox("earlier")
	command(t, "install -d -o 999", used)
	command(t, "install -d", foreign, earlier+"/data")
	writeFile(t, used+"/dump.rdb", "keys")
	const start = " " + dropIn + " --requirepass secret"
	for line, want := range map[string]string{
		dropIn: "TERCET_INSECURE=true",
		dropIn + " --requirepass --protected-mode no": "no password",
		dropIn + " /etc/valkey.conf":                  "configuration file",
		start + " --cluster-enabled yes":              "--cluster-enabled",
		"-v " + used + ":/data" + start:               "tercet valkey copy",
		"-v " + foreign + ":/data" + start:            "chown -R 999:999",
		"-v fresh:/data:ro" + start:                   "without :ro",
		"-v " + earlier + ":/var/lib/tercet" + start:  "TERCET_DATA=",
	} {
		_, err := try(nil, words(docker+"run --rm "+line)...)
		if err == nil {
			t.Fatalf("%s succeeds", line)
		}
		_, output, _ := strings.Cut(err.Error(), "tercet: ")
		wantText(t, output, want)
	}
	if left, _ := os.ReadDir(used); len(left) != 1 || command(t, "cat", used+"/dump.rdb") != "keys" {
		t.Errorf("Valkey's volume has changed: %v", left)
	}
}
