-- dura 2.0.0 raises a token by 1, and later versions by more (see token_step in claim.py).
CREATE TRIGGER runs_fence_2 BEFORE UPDATE OF claim_token ON runs
WHEN NEW.claim_token = OLD.claim_token + 1
BEGIN
    SELECT RAISE(ABORT, 'this dura store was upgraded: stop this program, and start it again with the new dura');
END;
