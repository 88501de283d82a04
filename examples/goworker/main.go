// Command goworker runs a shop's background jobs.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"tercet.dev/tercet/server/client"
)

func main() {
	queue, err := client.New(client.Config{Servers: strings.Split(os.Getenv("TERCET_URL"), ","), Token: os.Getenv("TERCET_TOKEN")})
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
