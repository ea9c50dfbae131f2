package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	lock, err := sidelock.New("").Lock(context.Background(), sidelock.Request{Lock: "migrations/shop", Wait: 10 * time.Minute})
	if err == nil {
		err = errors.Join(migrate(lock.Context(), lock.Token), lock.Release())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func migrate(ctx context.Context, token int64) error {
	text, err := ask(ctx, "GET", fmt.Sprintf("/schema?token=%d", token), "")
	if err != nil {
		return err
	}
	version, err := strconv.Atoi(text)
	if err != nil {
		return err
	}
	if version >= 3 {
		fmt.Println("already at 3")
		return nil
	}
	if _, err := ask(ctx, "POST", "", fmt.Sprintf("schema %d 3", token)); err != nil { // the migration
		return err
	}
	fmt.Println("migrated to 3")
	return nil
}

// ask calls the store. Its context is the lock's: a loss ends the call.
func ask(ctx context.Context, method, path, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, os.Getenv("STORE")+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = errors.New("refused: " + string(text))
	}
	return string(text), err
}
