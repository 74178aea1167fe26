-- What shared statements use of SQLite (see dialect.py). This file runs after every migration.

CREATE OR REPLACE VIEW sqlite_master AS
SELECT 'index' AS type, indexname::text AS name, indexdef AS sql FROM pg_indexes WHERE schemaname = current_schema();

CREATE OR REPLACE FUNCTION min(anycompatible, anycompatible) RETURNS anycompatible LANGUAGE sql IMMUTABLE STRICT
AS 'SELECT least($1, $2)';

CREATE OR REPLACE FUNCTION max(anycompatible, anycompatible) RETURNS anycompatible LANGUAGE sql IMMUTABLE STRICT
AS 'SELECT greatest($1, $2)';

CREATE OR REPLACE FUNCTION typeof(anyelement) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT CASE WHEN $1 IS NULL THEN 'null' WHEN pg_typeof($1) = 'text'::regtype THEN 'text' ELSE 'integer' END $$;

-- The value at a path such as `$.step` or `$[0]`; NULL if the text is not JSON.
CREATE OR REPLACE FUNCTION value_at(document text, path text) RETURNS json LANGUAGE plpgsql IMMUTABLE STRICT AS $$ BEGIN
    IF strpos(document, E'\\u') > 0 THEN
        -- The server refuses a whole document that has a NUL or half a surrogate pair anywhere.
        document := regexp_replace(replace(document, E'\\\\', E'\\u005c'), E'\\\\u(0000|d[89ab]..(?!\\\\ud[c-f]))', E'\\\\ufffd', 'gi');
        document := regexp_replace(document, E'(?<!\\\\ud[89ab]..)\\\\ud[c-f]..', E'\\\\ufffd', 'gi');
    END IF;
    RETURN document::json #> string_to_array(translate(substr(path, 3), ']', ''), '.');
EXCEPTION WHEN data_exception OR statement_too_complex THEN
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION sqlite_json_valid(text) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT value_at($1, '$') IS NOT NULL $$;

-- Always text, unlike in SQLite.
CREATE OR REPLACE FUNCTION sqlite_json_extract(text, text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT value_at($1, $2) #>> '{}' $$;

CREATE OR REPLACE FUNCTION sqlite_json_type(text, text DEFAULT '$') RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT replace(json_typeof(value_at($1, $2)), 'string', 'text') $$;

-- With one row expected, the planner looks up each value in an index.
CREATE OR REPLACE FUNCTION sqlite_json_each(text) RETURNS TABLE (value text, key bigint) LANGUAGE plpgsql IMMUTABLE ROWS 1 AS $$
DECLARE list json := value_at($1, '$');
BEGIN
    IF json_typeof(list) = 'array' THEN
        RETURN QUERY SELECT item, number - 1 FROM json_array_elements_text(list) WITH ORDINALITY items (item, number);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION sqlite_json_array(VARIADIC anycompatiblearray) RETURNS text LANGUAGE sql STABLE
AS 'SELECT json_build_array(VARIADIC $1)::text';

CREATE OR REPLACE FUNCTION sqlite_json_quote(text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT COALESCE(to_json($1)::text, 'null') $$;

-- For patterns in which only `*` is special (see `glob` in monitor/filter_sql.py).
CREATE OR REPLACE FUNCTION glob_as_like(text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT replace(regexp_replace($1, E'\\[(.)\\]|([\\\\%_])', E'\\\\\\1\\2', 'g'), '*', '%') $$;
