-- Repair dependencies after a replay, or after the server lost keys. Continues dependencies.lua.

-- After a dead letter is replayed, its dependents wait for it again, including those that were
-- skipped because of it.
function Dependencies.restore(job)
  local restored = {job}
  while #restored > 0 do
    local parent = table.remove(restored)
    for _, dependent in ipairs(dependents(parent)) do
      local value = edge(dependent, parent.id) or ''
      if value == LOST then
        set_edge(dependent, parent.id, UNMET)
        count(dependent, 'lost', -1)
      elseif string.sub(value, 1, 1) == LOSS and dependent.state == 'WAITING' then
        set_edge(dependent, parent.id, UNMET)
        dependent.pending = dependent.pending + 1
        count(dependent, 'losses', -1)
      end
      if dependent.state == 'SKIPPED' and not dependent.run_if and not dependent.lost then
        dependent.finished_at = nil
        Transitions.move(dependent, 'dependency_replayed')
        append(restored, dependent)
      end
    end
  end
end

-- The direct and indirect dependents that were skipped because of a job, up to about SLICE, and
-- whether those are all its dependents.
function Dependencies.skipped_after(job)
  local found, seen, is_complete, position = {job}, {}, true, 1
  while found[position] and #found <= SLICE do
    for _, dependent in ipairs(dependents(found[position], SLICE)) do
      if dependent.state ~= 'SKIPPED' then
        is_complete = false
      elseif not seen[dependent] then
        seen[dependent] = true
        append(found, dependent)
      end
    end
    position = position + 1
  end
  table.remove(found, 1)
  return found, is_complete
end

-- Whether a job's edges record that this dependency has ended.
function Dependencies.has_ended(job, dependency)
  local value = edge(job, dependency)
  return value and value ~= UNMET
end

-- Whether the server has evicted a key that links a job to its dependents.
function Dependencies.is_damaged(job)
  if job.has_more and Store.call('EXISTS', 'dependents:' .. job.id) == 0 then return true end
  for _, dependent in ipairs(dependents(job, SLICE)) do
    if dependent.state == 'WAITING' and not edge(dependent, job.id) then return true end
  end
end

-- Restore a job's list of dependents, unless it is intact.
function Dependencies.relink(job, ids)
  local key = 'dependents:' .. job.id
  if #ids == 0 or job.child and (not job.has_more or Store.call('EXISTS', key) == 1) then return end
  Store.call('DEL', key)
  job.child, job.has_more, job.feeds = ids[1], #ids > 1 or nil, true
  for index = 2, #ids do Store.write('RPUSH', key, ids[index]) end
  Jobs.save(job)
end

-- Restore lost edges, given as pairs of a dependency and its edge value (false if unknown). A
-- waiting job whose dependencies are then all met becomes ready.
function Dependencies.repair(job, edges)
  if #edges == 0 then return end
  for _, each in ipairs(edges) do
    local dependency, known = each[1], each[2]
    local value = edge(job, dependency)
    if not value and not known then
      local parent = Jobs.get(dependency)
      local result = parent and parent.has_result and Store.call('HGET', 'results', dependency)
      known = result and FULL .. result
    end
    if not value or known and value == UNMET then set_edge(job, dependency, known or UNMET) end
  end
  job.joins = true
  Jobs.save(job)
  if job.state ~= 'WAITING' then return end
  job.pending = 0
  for _, value in ipairs(Store.call('HVALS', 'edges:' .. job.id)) do
    if value == UNMET or value == LOST then job.pending = job.pending + 1 end
  end
  if job.pending == 0 and not job.delegated_to then on_dependencies_finished(job, nil, {}) end
end
