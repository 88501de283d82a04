// Command goworker runs a shop's background jobs.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"

	"tercet.dev/tercet/server/client"
)

func main() {
	config, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	queue, err := client.New(config)
	if err != nil {
		log.Fatal(err)
	}
	mail := func(_ context.Context, e email) error {
		log.Printf("mailed %q to %s", e.Subject, e.To)
		return nil
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = shop{queue, mail}.work(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}
